-- A record is a hash or a compact string. Either loads as a table with the fields of src/store/redis/mod.rs, through these functions:
--
--   load()                  the record; or nil; or nil and UNREADABLE or the error of Redis
--   store(record, changes)  writes fields, and removes those that are `false`. A new response, or the end of `response_until`, drops the parts
--   response(room)          the response's length, and the response if it is no longer than `room`; nil if it can't be read
--   add_part(record, bytes), parts(record)
--   touch()                 a write that changes nothing
local UNREADABLE = { 'unreadable' }

-- A moment or a number as Redis keeps it.
local function decimal(number)
    return string.format('%.0f', number)
end

