//! Saves and restores a store.
//!
//! The records of a Redis are text: `KEY FIELD HEX` for each field of a hash, and `KEY - HEX` for a
//! compact record.

use std::path::Path;

use testkit::Redis;

/// The key of the ring, in which the filter notes the newest failed records for the record
/// commands.
pub const RING: &str = "idem:open";

/// Lua that returns the sorted lines of the keys that match `ARGV[1]`.
const DUMP: &str = "local lines = {}
    for _, key in ipairs(redis.call('KEYS', ARGV[1])) do
        local is_hash = redis.call('TYPE', key).ok == 'hash'
        local fields = is_hash and redis.call('HGETALL', key) or { '-', redis.call('GET', key) }
        for at = 1, #fields, 2 do
            local digits = string.gsub(fields[at + 1], '.', function(byte) return string.format('%02x', byte:byte()) end)
            table.insert(lines, key .. ' ' .. fields[at] .. ' ' .. digits)
        end
    end
    table.sort(lines)
    return table.concat(lines, '\\n') .. '\\n'";

/// Lua that writes the dump `ARGV[1]` back, with a life of an hour. Each lease ends in ten minutes,
/// except that of the record `ARGV[2]`, which ended ten minutes ago. A compact record is in flight
/// if its third byte is `i`. Its lease follows 70 fixed bytes and the texts, whose length ends
/// those bytes.
const RESTORE: &str = "redis.call('FLUSHALL')
    for key, field, digits in string.gmatch(ARGV[1], '(%S+) (%S+) (%x*)') do
        local value = string.gsub(digits, '..', function(pair) return string.char(tonumber(pair, 16)) end)
        local lease = (redis.call('TIME')[1] + (key == ARGV[2] and -600 or 600)) * 1000
        if field ~= '-' then
            redis.call('HSET', key, field, field == 'lease_until' and string.format('%.0f', lease) or value)
        else
            redis.call('SET', key, value)
            if string.sub(value, 3, 3) == 'i' then
                redis.call('SETRANGE', key, 70 + struct.unpack('>H', value, 69), struct.pack('>d', lease))
            end
        end
        redis.call('EXPIRE', key, 3600)
    end
    return 'restored'";

/// Dumps the records alone.
pub async fn take(redis: &Redis) -> String {
    redis.ask(&["EVAL", DUMP, "0", "idem:[0-9a-f]*"]).await
}

pub async fn take_with_ring(redis: &Redis) -> String {
    redis.ask(&["EVAL", DUMP, "0", "idem:*"]).await
}

/// Replaces all records with a dump. Only the lease of the record `abandoned` has expired.
pub async fn restore(redis: &Redis, dump: &str, abandoned: Option<&str>) {
    redis
        .ask(&["EVAL", RESTORE, "0", dump, abandoned.unwrap_or_default()])
        .await;
}

/// Copies an SQLite file. The copy seems to come from another boot, so no time has passed in it,
/// even on the machine that has recorded it.
pub fn restore_sqlite(legacy: &Path, copy: &Path) {
    std::fs::copy(legacy, copy).unwrap();
    rusqlite::Connection::open(copy)
        .unwrap()
        .execute_batch("UPDATE clock SET boot = 'another'")
        .unwrap();
}
