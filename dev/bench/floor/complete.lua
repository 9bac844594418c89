-- The commands and arguments of a completion, without its logic: it reads the time and the record, and stores the response.
local time = redis.call('TIME')
redis.call('GETRANGE', KEYS[1], '0', '4095')
redis.call('SET', KEYS[1], ARGV[8], 'PX', ARGV[7])
return { ARGV[1], time[1] .. '000', 'applied' }
