local function compact_form()
    local form = { is_compact = true }
    local STATES = { i = 'in_flight', c = 'completed', u = 'completed', f = 'failed' }
    local TEXTS = { 'rule', 'trace', 'request', 'reason', 'status', 'resolved_at', 'resolved_from', 'resolved_by', 'resolved_note',
        'labels', 'error' }
    -- Of the value: its first bytes, its size, and where its response begins and ends.
    local head, size, start, finish = '', 0, 0, 0

    -- The bytes of the value from offset `from` up to `to`.
    local function read(from, to)
        if to <= #head or to <= from then
            return string.sub(head, from + 1, to)
        end
        return redis.call('GETRANGE', key, decimal(from), decimal(to - 1))
    end

    function form.load()
        local found = redis.pcall('GETRANGE', key, '0', LAST_OF_HEAD)
        if type(found) == 'table' then
            return nil, found
        elseif found == '' then
            return nil
        end
        local length = #found > tonumber(LAST_OF_HEAD) and redis.pcall('STRLEN', key) or #found
        if type(length) == 'table' or length < FIXED_BYTES then
            return nil, UNREADABLE
        end
        local magic, letter, identity, version, attempt, created, response_bytes, text_bytes = struct.unpack(FIXED, found)
        local is_pending = letter == 'i' or letter == 'u'
        head, size, start = found, length, FIXED_BYTES + text_bytes + (is_pending and PENDING_BYTES or 0)
        finish = start + response_bytes
        if magic ~= MAGIC or not STATES[letter] or start > #head or finish > size or finish < size and letter ~= 'u' then
            return nil, UNREADABLE
        end
        local record = {
            state = STATES[letter],
            owner = string.format('%08x%08x%08x%08x', struct.unpack('>IIII', identity)),
            fingerprint = string.format('%08x%08x%08x%08x%08x%08x%08x%08x', struct.unpack('>IIIIIIII', identity, 17)),
            fingerprint_version = tostring(version),
            attempt = attempt,
            created = created,
        }
        local next_text = string.gmatch(read(FIXED_BYTES, FIXED_BYTES + text_bytes), '(%Z*)%z')
        for at, field in ipairs(TEXTS) do
            local text = next_text()
            -- An empty text only keeps the place for a later one, unless it is of the request or of an operator.
            record[field] = (text ~= '' or at <= 3 or at > 5 and record.resolved_at) and text or nil
        end
        if is_pending then
            record[letter == 'i' and 'lease_until' or 'response_until'], record.grace_lease, record.grace_until, record['part:total'] =
                struct.unpack(PENDING, head, FIXED_BYTES + text_bytes + 1)
            record['part:bytes'] = size - finish
        end
        if letter == 'f' and not record.reason then
            return nil, UNREADABLE
        end
        return record
    end

    local function head_of(record, response_bytes)
        local texts, count = {}, 0
        for at, field in ipairs(TEXTS) do
            texts[at] = (record[field] or '') .. '\0'
            count = record[field] and at or count
        end
        texts = table.concat(texts, '', 1, count)
        local letter = record.response_until and 'u' or string.sub(record.state, 1, 1)
        local deadline = record.response_until or record.lease_until
        return struct.pack(FIXED, MAGIC, letter, identity_of(record.owner, record.fingerprint),
            record.fingerprint_version, record.attempt, record.created, response_bytes, #texts) .. texts
            .. (deadline and struct.pack(PENDING, deadline, record.grace_lease or 0, record.grace_until or 0, record['part:total'] or 0) or '')
    end

    function form.store(record, changes)
        local changed = setmetatable(changes, { __index = record })
        if changed.response_until and not changed.response then
            -- Only numbers change, so the parts stay where they are.
            redis.call('SETRANGE', key, '0', head_of(changed, finish - start))
        else
            local response = changed.response or read(start, finish)
            local value = head_of(changed, #response) .. response
            if record and record.response_until and not changes.response then
                -- This frees the parts. A full Redis allows SET only after another write of the script, even one that failed.
                redis.pcall('HDEL', key, '')
            end
            redis.call('SET', key, value, 'KEEPTTL')
            head, size, start, finish = value, #value, #value - #response, #value
        end
    end

    function form.response(room)
        return finish - start, finish - start <= room and read(start, finish)
    end

    -- A piece of the response, which a hash can't give.
    function form.slice(offset, bytes)
        return read(start + offset, math.min(start + offset + bytes, finish))
    end

    function form.add_part(_, bytes)
        redis.call('SETRANGE', key, decimal(size), bytes)
    end

    function form.parts()
        return read(finish, size)
    end

    function form.touch()
        if redis.call('SET', key, '', 'NX') then
            redis.call('DEL', key)
        end
    end

    return form
end

