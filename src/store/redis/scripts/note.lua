-- note: the records' life, and the 64 digits of each record in one word. The key is the ring of open records.
-- It answers no error, which would look like a failure of Redis to whatever carries the call.
local count = redis.pcall('HGET', key, 'n')
if type(count) == 'table' then
    return { 'not_noted' }
end
count = tonumber(count) or 0

-- The ring has its expiry in a field too, because an ACL need not allow PTTL.
local expires = math.max(tonumber(redis.pcall('HGET', key, 'expires')) or 0, now + tonumber(ARGV[1]))

local fields = {}
for first = 1, #ARGV[2] - 63, 64 do
    fields[#fields + 1] = string.format('%d', count % 65536)
    fields[#fields + 1] = string.sub(ARGV[2], first, first + 63)
    count = count + 1
end

if type(redis.pcall('HSET', key, 'n', string.format('%d', count), 'expires', string.format('%d', expires), unpack(fields))) == 'table' then
    return { 'not_noted' }
end
redis.pcall('PEXPIRE', key, string.format('%d', expires - now))
return { 'noted' }
