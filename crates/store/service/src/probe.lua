-- Calls what the filter's scripts call, on a key without a record, and leaves it so. With a nonce in ARGV[1] it also writes, and
-- answers as the filter's scripts do, so that its reply waits for the replicas.
local key = KEYS[1]
local time = redis.call('TIME')
redis.call('HMGET', key, 'v')
redis.call('HGET', key, 'v')
redis.call('EXISTS', key)
redis.call('PEXPIRE', key, 1)
redis.call('HDEL', key, 'v')
redis.call('DEL', key)
if not ARGV[1] then
    return 1
end
redis.call('HSET', key, 'v', '')
redis.call('DEL', key)

-- The service doesn't know the filters' format. A user who may write no string is meant for hashes.
local function may(...)
    local reply = redis.pcall(...)
    return type(reply) ~= 'table' or not reply.err
end
if not may('SET', key, '', 'XX') and not may('SETRANGE', key, 0, '') then
    return { ARGV[1], time[1], 'hashes' }
end
redis.call('SET', key, '', 'XX')
redis.call('SETRANGE', key, 0, '')
redis.call('GETRANGE', key, 0, 0)
redis.call('STRLEN', key)
return { ARGV[1], time[1], 'applied' }
