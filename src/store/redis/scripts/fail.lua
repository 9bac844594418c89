-- fail: owner, fingerprint, fingerprint version, attempt, the record's life, the reason, the service's status or 0.
-- Optional: the start of the service's error.
local owner, life, reason, status = ARGV[1], ARGV[5], ARGV[6], ARGV[7]

if record and record.owner ~= owner then
    return { 'stale' }
elseif not record or record.state == 'in_flight' then
    store_as_owner({ state = 'failed', reason = reason, status = status ~= '0' and status, error = ARGV[8], lease_until = false }, life)
elseif record.response_until then
    -- The owner has given its response up. The outcome that it has stored says more than this failure.
    store({ response_until = false })
elseif record.state ~= 'failed' then
    return { 'stale' }
end
return { 'applied' }
