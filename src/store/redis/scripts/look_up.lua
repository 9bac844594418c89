-- look-up: describes the record that a mark names, without its response. It has no arguments, and changes nothing.
if not record then
    return { 'gone' }
end
if record.state == 'in_flight' and now < record.lease_until then
    return { 'in_flight', decimal(math.max(0, now - record.created)), decimal(record.lease_until - now) }
end

-- Only a compact record has `slice`, and is loaded with all of its fields.
local request = record.request or not form.slice and redis.call('HGET', key, 'request') or ''
if record.state == 'in_flight' then
    return { 'abandoned', request }
elseif record.state == 'failed' then
    return { 'failed', record.status or '0', request }
end

-- Every encoding of a response has its status in the third and fourth byte.
local response = form.slice and form.slice(0, 4) or select(2, form.response()) or ''
local low, high = string.byte(response, 3, 4)
return { 'completed', decimal(high and high * 256 + low or 0), request }
