-- The usual claim, of a new key, without loading a record. Any other case is left to claim.lua, whose arguments begin at 3 here.
if redis.pcall('EXISTS', key) == 0 then
    redis.call('HSET', key, 'v', '1', 'state', 'in_flight', 'owner', ARGV[3], 'attempt', '1',
        'lease_until', string.format('%.0f', now + ARGV[6]), 'created', shown, 'fingerprint', ARGV[4],
        'fingerprint_version', ARGV[5], 'rule', ARGV[9], 'trace', ARGV[10], 'request', ARGV[11],
        unpack(ARGV[16] and ARGV[16] ~= '-' and { 'labels', ARGV[16] } or {}))
    redis.call('PEXPIRE', key, ARGV[7])
    return { nonce, shown, 'claimed', '1' }
end

