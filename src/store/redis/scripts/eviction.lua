-- What Redis does when its memory is full, whether it is part of a cluster, and its version. KEYS[1] only says which shard is asked.
local info = redis.pcall('INFO')
if type(info) ~= 'string' then
  -- An ACL without INFO.
  return {'unknown'}
end
return {'memory', string.match(info, '\nmaxmemory:(%d+)'), string.match(info, '\nmaxmemory_policy:([%a-]+)'),
  string.match(info, '\ncluster_enabled:(%d)') or '0', string.match(info, '\nredis_version:([%d.]+)')}
