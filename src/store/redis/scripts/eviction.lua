-- What Redis does when its memory is full, whether it is part of a cluster, its version, whether it has an append-only file,
-- how much memory it uses, and which server it is. KEYS[1] only says which shard is asked.
local info = redis.pcall('INFO')
if type(info) ~= 'string' then
  -- An ACL or a managed service without INFO.
  return {'unknown'}
end
return {'memory', string.match(info, '\nmaxmemory:(%d+)') or '', string.match(info, '\nmaxmemory_policy:([%a-]+)') or '',
  string.match(info, '\ncluster_enabled:(%d)') or '0', string.match(info, '\nredis_version:([%d.]+)') or '',
  string.match(info, '\naof_enabled:(%d)') or '', string.match(info, '\nused_memory:(%d+)') or '',
  string.match(info, '\nrun_id:(%x+)') or ''}
