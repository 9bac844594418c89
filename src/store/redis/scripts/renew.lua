-- renew: owner, fingerprint, fingerprint version, attempt, lock_ttl, the record's life.
local owner, lease_until, life = ARGV[1], now + tonumber(ARGV[5]), ARGV[6]

if not record or record.owner == owner and record.state == 'in_flight' then
    store_as_owner({ state = 'in_flight', lease_until = lease_until }, life)
elseif record.owner == owner and record.response_until then
    store({ response_until = math.max(record.response_until, lease_until) })
else
    return { 'stale' }
end
return { 'applied' }
