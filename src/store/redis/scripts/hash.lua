local function hash_form()
    local form, FORMAT = {}, '1'

    function form.load()
        local found = redis.pcall('HMGET', key, 'v', 'state', 'owner', 'attempt', 'lease_until', 'created', 'reason',
            'fingerprint', 'fingerprint_version', 'response_until')
        if found.err then
            return nil, found
        elseif not found[1] then
            return nil
        end
        local record = {
            state = found[2],
            owner = found[3],
            attempt = tonumber(found[4]),
            lease_until = tonumber(found[5]),
            created = tonumber(found[6]),
            reason = found[7],
            fingerprint = found[8],
            fingerprint_version = found[9],
            response_until = found[2] == 'completed' and tonumber(found[10]),
        }
        local known = record.state == 'in_flight' and record.lease_until
            or record.state == 'completed'
            or record.state == 'failed' and record.reason
        if found[1] ~= FORMAT or not (known and record.owner and record.attempt and record.created
            and record.fingerprint and record.fingerprint_version) then
            return nil, UNREADABLE
        end
        -- The usual records, a live claim and a stored response, need none of these.
        if record.state == 'failed' or record.response_until or record.state == 'in_flight' and record.lease_until <= now then
            local rare = redis.call('HMGET', key, 'status', 'grace_lease', 'grace_until', 'part:count', 'part:bytes', 'part:total',
                'request')
            record.status, record.grace_lease, record.grace_until = rare[1], tonumber(rare[2]), tonumber(rare[3])
            record.request = rare[7]
            record['part:count'], record['part:bytes'], record['part:total'] = tonumber(rare[4]), tonumber(rare[5]), tonumber(rare[6])
        end
        return record
    end

    function form.store(record, changes)
        local written, removed = record and {} or { 'v', FORMAT }, {}
        for field, value in pairs(changes) do
            if value then
                written[#written + 1] = field
                written[#written + 1] = type(value) == 'number' and decimal(value) or value
            else
                removed[#removed + 1] = field
            end
        end
        if written[1] then
            redis.call('HSET', key, unpack(written))
        end
        if removed[1] then
            redis.call('HDEL', key, unpack(removed))
        end
        if record and record.response_until and (changes.response or changes.response_until == false) then
            for number = 1, record['part:count'] or 0 do
                redis.call('HDEL', key, 'part:' .. number)
            end
            redis.call('HDEL', key, 'part:count', 'part:bytes')
            if not changes['part:total'] then
                redis.call('HDEL', key, 'part:total')
            end
        end
    end

    function form.response()
        local response = redis.pcall('HGET', key, 'response')
        if type(response) == 'string' then
            return #response, response
        end
    end

    function form.add_part(record, bytes)
        local count, received = (record['part:count'] or 0) + 1, (record['part:bytes'] or 0) + #bytes
        redis.call('HSET', key, 'part:' .. count, bytes, 'part:count', count, 'part:bytes', decimal(received))
    end

    function form.parts(record)
        local all = {}
        for number = 1, record['part:count'] or 0 do
            all[number] = redis.call('HGET', key, 'part:' .. number)
        end
        return table.concat(all)
    end

    function form.touch()
        if redis.call('HSET', key, 'v', FORMAT) == 1 then
            redis.call('DEL', key)
        end
    end

    return form
end

