-- The usual claim, of a new key, in one command. Any other case, and any error, is left to claim.lua, whose arguments begin at 3 here.
-- They have the identity if the way to Redis carries bytes.
do
    local identity = ARGV[15] ~= '-' and ARGV[15] or identity_of(ARGV[3], ARGV[4])
    local texts = ARGV[9] .. '\0' .. ARGV[10] .. '\0' .. ARGV[11] .. '\0'
    if ARGV[16] and ARGV[16] ~= '-' then
        texts = texts .. '\0\0\0\0\0\0' .. ARGV[16] .. '\0'
    end
    local value = struct.pack(FIXED, MAGIC, 'i', identity, ARGV[5], 1, now, 0, #texts)
        .. texts .. struct.pack(PENDING, now + ARGV[6], 0, 0, 0)
    local reply = redis.pcall('SET', key, value, 'NX', 'PX', ARGV[7])
    if reply and reply.ok then
        return { nonce, shown, 'claimed', '1' }
    end
end

