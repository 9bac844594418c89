-- Loads the record under KEYS[1]. It keeps the form that it has, and a new one gets the writer's: a change of form would take
-- a DEL, and a write that fails after it would free a claim. The rules are those of src/record/mod.rs.
local form = writes_compact and compact_form() or hash_form()
local record, refusal = form.load()
if refusal and refusal.err then
    local other = writes_compact and hash_form() or compact_form()
    local other_refusal
    record, other_refusal = other.load()
    if record then
        form = other
    else
        -- The key may exist although an ACL hides it. With an error, `on_store_error: allow` would run its request again.
        local errors = refusal.err .. (other_refusal and other_refusal.err or '')
        return (other_refusal == UNREADABLE or string.find(errors, 'WRONGTYPE', 1, true)) and UNREADABLE or refusal
    end
elseif refusal or not record and redis.call('EXISTS', key) == 1 then
    -- Somebody else's value is never the same as nothing.
    return UNREADABLE
end

-- Changes the record or creates it. With a `life`, it ends after so many milliseconds.
local function store(changes, life)
    if record and changes.state == 'completed' then
        changes.labels, changes.error = false, false
    end
    form.store(record, changes)
    if life then
        redis.call('PEXPIRE', key, life)
    end
end

-- Stores an owner's write, whose arguments begin with owner, fingerprint, fingerprint version and attempt.
local function store_as_owner(changes, life)
    if not record then
        -- No retry took over: without this record, the execution would run again.
        changes.owner, changes.fingerprint, changes.fingerprint_version = ARGV[1], ARGV[2], ARGV[3]
        changes.attempt, changes.created = ARGV[4], now
    end
    store(changes, life)
end

