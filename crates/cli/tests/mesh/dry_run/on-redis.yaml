# Laid over an example, because Redis starts much faster than PostgreSQL.
postgres: { url: "", passwordSecret: { name: "" } }
redis: { url: "rediss://redis.example.com:6379", passwordSecret: { name: redis } }
