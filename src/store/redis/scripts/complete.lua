-- complete: owner, fingerprint, fingerprint version, attempt, the record's life, the response.
local owner, life, response = ARGV[1], ARGV[5], ARGV[6]

if record and (record.owner ~= owner or record.state == 'failed') then
    return { 'stale' }
end
if not record or record.state == 'in_flight' or record.response_until then
    store_as_owner({ state = 'completed', response = response, lease_until = false, response_until = false }, life)
end
return { 'applied' }
