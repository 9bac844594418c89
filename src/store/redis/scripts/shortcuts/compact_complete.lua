-- The usual completion, of the caller's own compact claim, in two commands. Any other case, and any error, is left to complete.lua,
-- whose arguments begin at 3 here. The identity follows them, if the way to Redis carries bytes.
do
    local head, response = redis.pcall('GETRANGE', key, '0', LAST_OF_HEAD), ARGV[8]
    if type(head) == 'string' and #head >= FIXED_BYTES then
        local magic, state, identity, version, attempt, created, _, text_bytes = struct.unpack(FIXED, head)
        local is_claim = magic == MAGIC and state == 'i' and #head == FIXED_BYTES + text_bytes + PENDING_BYTES
        if is_claim and identity == (ARGV[9] or identity_of(ARGV[3], ARGV[4])) then
            -- The rule, the trace and the request stay, and the labels go.
            local texts = string.match(string.sub(head, FIXED_BYTES + 1, FIXED_BYTES + text_bytes), '^%Z*%z%Z*%z%Z*%z') or ''
            local value = struct.pack(FIXED, MAGIC, 'c', identity, version, attempt, created, #response, #texts) .. texts .. response
            if redis.pcall('SET', key, value, 'PX', ARGV[7]).ok then
                return { nonce, shown, 'applied' }
            end
        end
    end
end

