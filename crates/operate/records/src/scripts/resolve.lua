-- resolve: a new owner, the record's shortest life, the response, what the record was, who says so, and why.
local MAX_NOTE_BYTES = 2048
if form.is_compact and #ARGV[9] + #ARGV[10] > MAX_NOTE_BYTES then
    return { 'too_long' }
end
local may_have_parts = not form.is_compact and redis.call('HMGET', key, 'response_until')[1]
-- An answer never shortens the record's life, and gives no expiry to a record that has none.
local left = redis.call('PTTL', key)
local life = left ~= -1 and math.max(left, tonumber(ARGV[6]))
-- The owner is a new one: what the old one still has to write is stale from here on.
store({ state = 'completed', owner = ARGV[5], response = ARGV[7],
    resolved_at = decimal(now), resolved_from = ARGV[8], resolved_by = ARGV[9], resolved_note = ARGV[10],
    lease_until = false, response_until = false, reason = false, status = false, grace_lease = false, grace_until = false },
    life and decimal(life))
if may_have_parts then
    -- Without the right to HKEYS, parts that `part:count` lacks stay until the record expires. No reader looks at them.
    for _, field in ipairs(redis.pcall('HKEYS', key)) do
        if string.sub(field, 1, 5) == 'part:' then
            redis.call('HDEL', key, field)
        end
    end
end
return { 'applied', life and decimal(now + life) or nil }
