-- download: the record's owner, the length of its response, an offset, a number of bytes.
local length, offset, bytes = tonumber(ARGV[2]), tonumber(ARGV[3]), tonumber(ARGV[4])

local response = record and record.owner == ARGV[1] and redis.call('HGET', key, 'response')
if not response or #response ~= length then
    return { 'changed' }
end
return { 'part', string.sub(response, offset + 1, offset + bytes) }
