-- claim: owner, fingerprint, fingerprint version, lock_ttl, the record's life, "takeover" or "retain"; and for operators the rule,
-- the trace and the request. Optional: the longest response to return, the grace, and 1 if Redis may just have had an outage;
-- then the identity and the labels, each '-' for none. With these, a reply about a request that may have run has that request's id.
--
-- The life is no shorter than lock_ttl: a record that ended before its lease could not tell the attempt.
local owner, fingerprint, fingerprint_version = ARGV[1], ARGV[2], ARGV[3]
local lock_ttl, life, on_abandoned = tonumber(ARGV[4]), ARGV[5], ARGV[6]
local room, grace, suspects_outage = tonumber(ARGV[10]) or math.huge, tonumber(ARGV[11]) or 0, ARGV[12] == '1'
local labels = ARGV[14] ~= '-' and ARGV[14]
local request = ARGV[14] and record and record.request ~= '' and record.request or nil

-- How long retries still wait for an owner that had to write by `deadline`. After an outage, a live owner needs the grace.
local function time_left(deadline)
    if now < deadline then
        return deadline - now
    end
    local info = redis.pcall('INFO', 'cluster')
    local cluster_enabled = type(info) == 'string' and string.match(info, 'cluster_enabled:(%d)')
    local left = 0
    -- The caller can't tell which shard has answered its other commands, so the grace begins when this one takes a write.
    if cluster_enabled ~= '0' then
        if record.grace_lease == deadline then
            left = (record.grace_until or now) - now
        else
            pcall(store, { grace_lease = deadline, grace_until = now + grace })
            left = grace
        end
    end
    return suspects_outage and cluster_enabled ~= '1' and grace or left
end

-- `received`: the bytes so far of a response that is on its way.
local function in_flight(left, received)
    -- A clock that was set back makes no negative time.
    return { 'in_flight', record.fingerprint, decimal(math.max(0, now - record.created)), decimal(left), received }
end

local attempt = 1
if record then
    -- Fingerprints of different versions can't be compared.
    if record.fingerprint_version ~= fingerprint_version then
        return { 'unreadable' }
    end
    if record.state == 'completed' then
        if record.response_until then
            local left = time_left(record.response_until)
            if left > 0 then
                return in_flight(left, decimal(record['part:bytes'] or 0))
            end
            -- The tombstone is a final answer, so neither a late owner nor a later grace may take it back.
            -- An error would hide the record, and `on_store_error: allow` would run the request again.
            if not pcall(store, { response_until = false }) then
                return in_flight(grace)
            end
        end
        local length, response = form.response(room)
        if not length then
            return { 'unreadable' }
        end
        if length > room then
            return { 'large', record.fingerprint, record.owner, decimal(length) }
        end
        return { 'completed', record.fingerprint, response }
    end
    if record.state == 'failed' then
        return { 'failed', record.fingerprint, record.reason, record.status or request and '0', request }
    end
    -- This claim itself: its reply was lost.
    if record.owner == owner then
        return { 'claimed', decimal(record.attempt) }
    end
    -- A takeover runs the request again, so only the same request may do it.
    local may_take_over = on_abandoned == 'takeover' and record.fingerprint == fingerprint
    local left = may_take_over and time_left(record.lease_until) or record.lease_until - now
    if left > 0 then
        return in_flight(left)
    end
    if not may_take_over then
        return { 'abandoned', record.fingerprint, request }
    end
    attempt = math.min(record.attempt + 1, 4294967295)
end

local claim = { state = 'in_flight', owner = owner, attempt = attempt, lease_until = now + lock_ttl, created = now,
    fingerprint = fingerprint, fingerprint_version = fingerprint_version, rule = ARGV[7], trace = ARGV[8], request = ARGV[9],
    labels = labels or record and false }
if not record then
    store(claim, life)
elseif not pcall(store, claim, life) then
    -- As above, an error would hide the record.
    return in_flight(grace)
end
return { 'claimed', decimal(attempt) }
