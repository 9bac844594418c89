-- download: the record's owner, the length of its response, an offset, a number of bytes.
local length, offset, bytes = tonumber(ARGV[2]), tonumber(ARGV[3]), tonumber(ARGV[4])

if not record or record.owner ~= ARGV[1] then
    return { 'changed' }
end
if form.is_compact then
    return form.response(0) == length and { 'part', form.slice(offset, bytes) } or { 'changed' }
end

-- HGET copies the whole response, so the parts of a huge one come from a copy in blocks. That lives until the last part is read.
-- Without it, as on a Redis that is full, each part only takes longer.
local HUGE, BLOCK, COPY_LIFE = 524288, 65536, 10000
local copy = key .. ':{' .. key .. '}'
local is_last = offset + bytes >= length

local function field(block)
    return ARGV[1] .. ':' .. ARGV[2] .. ':' .. block
end

if length > HUGE then
    -- The copy would hold up the writes that wait for replicas. A server that lacks this function, or refuses it, replicates the copy.
    pcall(redis.set_repl, redis.REPL_NONE)
    local fields = {}
    for block = math.floor(offset / BLOCK), math.floor((offset + bytes - 1) / BLOCK) do
        table.insert(fields, field(block))
    end
    local blocks = redis.pcall('HMGET', copy, unpack(fields))
    if blocks[#fields] then
        redis.pcall('PEXPIRE', copy, is_last and 0 or COPY_LIFE)
        return { 'part', string.sub(table.concat(blocks), offset % BLOCK + 1, offset % BLOCK + bytes) }
    end
end

local found, response = form.response(length)
if found ~= length then
    return { 'changed' }
end
if length > HUGE and not is_last then
    for block = 0, math.floor((length - 1) / BLOCK) do
        local content = string.sub(response, block * BLOCK + 1, (block + 1) * BLOCK)
        if type(redis.pcall('HSET', copy, field(block), content)) ~= 'number' then
            break
        end
    end
    redis.pcall('PEXPIRE', copy, COPY_LIFE)
end
return { 'part', string.sub(response, offset + 1, offset + bytes) }
