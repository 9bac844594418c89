-- upload: owner, fingerprint, fingerprint version, attempt, the record's life, the response's length; then one of
--   "outcome", how long retries wait for the response, its tombstone
--   "part", an offset, bytes of the response
local owner, life, total, step, number, bytes = ARGV[1], ARGV[5], ARGV[6], ARGV[7], tonumber(ARGV[8]), ARGV[9]

if record and (record.owner ~= owner or record.state == 'failed') then
    return { 'stale' }
end
if record and record.state == 'completed' and not record.response_until then
    return { #(redis.call('HGET', key, 'response') or '') < tonumber(total) and 'tombstone' or 'applied' }
end

local parts = redis.call('HMGET', key, 'part:count', 'part:bytes', 'part:total')
local count, received = tonumber(parts[1]) or 0, tonumber(parts[2]) or 0
-- The parts of another length are of a response that the owner has given up.
local is_begun = record and record.response_until and parts[3] == total

if step == 'outcome' then
    local known = record and (record.response_until or record.lease_until) or 0
    if not record then
        -- No retry took over: without this record, the execution would run again.
        redis.call('HSET', key, 'v', FORMAT, 'owner', owner, 'attempt', ARGV[4], 'created', decimal(now),
            'fingerprint', ARGV[2], 'fingerprint_version', ARGV[3])
    end
    redis.call('HSET', key, 'state', 'completed', 'response', bytes)
    redis.call('HDEL', key, 'lease_until')
    if not is_begun then
        end_upload()
        received = 0
    end
    redis.call('HSET', key, 'response_until', decimal(math.max(known, now + number)), 'part:total', total)
    redis.call('PEXPIRE', key, life)
    return { 'received', decimal(received) }
end

if not is_begun then
    return { 'no_outcome' }
end
-- A repeated part, whose reply was lost.
if number ~= received then
    return { 'received', decimal(received) }
end
received = received + #bytes
if received < tonumber(total) then
    redis.call('HSET', key, 'part:' .. (count + 1), bytes, 'part:count', count + 1, 'part:bytes', decimal(received))
    return { 'received', decimal(received) }
end

local all = {}
for at = 1, count do
    all[at] = redis.call('HGET', key, 'part:' .. at)
end
all[count + 1] = bytes
redis.call('HSET', key, 'response', table.concat(all))
end_upload()
redis.call('PEXPIRE', key, life)
return { 'applied' }
