-- The commands and arguments of a claim, without its logic: it reads the time for its lease, and creates the key.
local time = redis.call('TIME')
redis.call('SET', KEYS[1], ARGV[4], 'NX', 'PX', ARGV[7])
return { ARGV[1], time[1] .. '000', 'claimed', '1' }
