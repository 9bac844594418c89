-- fail: owner, fingerprint, fingerprint version, attempt, the record's life, the reason, the service's status or 0.
local owner, life, reason = ARGV[1], ARGV[5], ARGV[6]

if not record then
    -- No retry took over: without this record, the execution would run again.
    redis.call('HSET', key, 'v', FORMAT, 'state', 'failed', 'owner', owner, 'attempt', ARGV[4],
        'created', decimal(now), 'fingerprint', ARGV[2], 'fingerprint_version', ARGV[3], 'reason', reason)
elseif record.owner ~= owner then
    return { 'stale' }
elseif record.state == 'in_flight' then
    redis.call('HSET', key, 'state', 'failed', 'reason', reason)
    redis.call('HDEL', key, 'lease_until')
elseif record.response_until then
    -- The owner has given its response up. The outcome that it has stored says more than this failure.
    end_upload()
    return { 'applied' }
else
    return { record.state == 'failed' and 'applied' or 'stale' }
end
if ARGV[7] ~= '0' then
    redis.call('HSET', key, 'status', ARGV[7])
end
redis.call('PEXPIRE', key, life)
return { 'applied' }
