-- What the scripts of a record share. One key each, so they run in a cluster; Redis 6.0 or later, Valkey.
local key = KEYS[1]

-- The layout of a compact record, as in src/store/redis/compact.rs. FIXED: the magic, the state, the identity, the fingerprint's
-- version, the attempt, `created`, and the lengths of the response and the texts. PENDING: the deadline, the grace, `part:total`.
local MAGIC, LAST_OF_HEAD = '\255\2', '4095'
local FIXED, FIXED_BYTES = '>c2c1c48BIdIH', 70
local PENDING, PENDING_BYTES = '>dddI', 28

-- An identity: the 48 bytes of an owner and a fingerprint, here from their hexadecimal digits.
local function identity_of(owner, fingerprint)
    local function unhex(digits, from)
        local a, b, c, d = struct.unpack('c8c8c8c8', digits, from)
        return struct.pack('>IIII', tonumber(a, 16), tonumber(b, 16), tonumber(c, 16), tonumber(d, 16))
    end
    return unhex(owner, 1) .. unhex(fingerprint, 1) .. unhex(fingerprint, 33)
end

