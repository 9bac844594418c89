-- release: owner. With "probe", it only says whether the record has this owner, after a write that changes nothing.
if ARGV[2] then
    form.touch()
    return { record and record.owner == ARGV[1] and 'applied' or 'stale' }
end
if not record then
    return { 'applied' }
end
if record.owner ~= ARGV[1] or record.state ~= 'in_flight' then
    return { 'stale' }
end
if record.attempt > 1 then
    -- An earlier attempt may have run: the next one has to know, so its record stays, without a lease or a grace.
    store({ lease_until = now, grace_lease = now, grace_until = now })
else
    redis.call('DEL', key)
end
return { 'applied' }
