-- mark: "take", "keep" or "remove"; the mark's life; and as bytes the mark, followed by the owner that a "take" replaces, if any.
-- The rules are those of src/record/mark.rs. A mark is a hash with one field, so that an ACL for hashes allows it.
local RECORD_BYTES, MARK_BYTES = 32, 37
local key = KEYS[1]
local change, mark = ARGV[3], string.sub(ARGV[5], 1, MARK_BYTES)

local found = redis.pcall('HGET', key, '')
if type(found) == 'table' then
    return string.find(found.err, 'WRONGTYPE', 1, true) and { nonce, shown, 'unreadable' } or found
end
if found and found ~= mark then
    if #found ~= MARK_BYTES then
        return { nonce, shown, 'unreadable' }
    end
    local is_same_record = string.sub(found, 1, RECORD_BYTES) == string.sub(mark, 1, RECORD_BYTES)
    local is_replaced = string.sub(found, RECORD_BYTES + 1) == string.sub(ARGV[5], MARK_BYTES + 1)
    if change ~= 'take' or not (is_same_record or is_replaced) then
        return { nonce, shown, 'other', found }
    end
end

if change == 'remove' then
    redis.call('DEL', key)
else
    redis.call('HSET', key, '', mark)
    redis.call('PEXPIRE', key, ARGV[4])
end
return { nonce, shown, 'applied' }
