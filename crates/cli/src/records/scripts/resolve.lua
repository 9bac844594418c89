-- resolve: a new owner, the record's life, the response, what the record was, who says so, and why.
--
-- The owner is a new one: what the old one still has to write is stale from here on.
redis.call('HSET', key, 'state', 'completed', 'owner', ARGV[5], 'response', ARGV[7],
    'resolved_at', decimal(now), 'resolved_from', ARGV[8], 'resolved_by', ARGV[9], 'resolved_note', ARGV[10])
redis.call('HDEL', key, 'lease_until', 'reason', 'status', 'grace_lease', 'grace_until')
if redis.call('HDEL', key, 'response_until') == 1 then
    -- Without the right to HKEYS, the parts stay until the record expires. No reader looks at them.
    for _, field in ipairs(redis.pcall('HKEYS', key)) do
        if string.sub(field, 1, 5) == 'part:' then
            redis.call('HDEL', key, field)
        end
    end
end
redis.call('PEXPIRE', key, ARGV[6])
return { 'applied' }
