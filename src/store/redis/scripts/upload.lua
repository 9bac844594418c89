-- upload: owner, fingerprint, fingerprint version, attempt, the record's life, the response's length; then one of
--   "outcome", how long retries wait for the response, its tombstone
--   "part", an offset, bytes of the response
local owner, life, total, step, number, bytes = ARGV[1], ARGV[5], tonumber(ARGV[6]), ARGV[7], tonumber(ARGV[8]), ARGV[9]

if record and (record.owner ~= owner or record.state == 'failed') then
    return { 'stale' }
end
if record and record.state == 'completed' and not record.response_until then
    return { (form.response(0) or 0) < total and 'tombstone' or 'applied' }
end

-- The parts of another length are of a response that the owner has given up.
local is_begun = record and record.response_until and record['part:total'] == total
local received = is_begun and record['part:bytes'] or 0

if step == 'outcome' then
    local response_until = math.max(record and (record.response_until or record.lease_until) or 0, now + number)
    if is_begun then
        store({ response_until = response_until }, life)
    else
        store_as_owner({ state = 'completed', response = bytes, lease_until = false, response_until = response_until,
            ['part:total'] = total }, life)
    end
    return { 'received', decimal(received) }
end

if not is_begun then
    return { 'no_outcome' }
end
-- A repeated part, whose reply was lost.
if number ~= received then
    return { 'received', decimal(received) }
end
if received + #bytes < total then
    form.add_part(record, bytes)
    return { 'received', decimal(received + #bytes) }
end
store({ response = form.parts(record) .. bytes, response_until = false }, life)
return { 'applied' }
