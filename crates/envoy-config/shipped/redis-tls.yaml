--- # about
# envoy/redis.yaml with TLS and AUTH to Redis: a static Envoy (1.36 or newer), in front of one service.
#
#   make build && REDIS_PASSWORD=... envoy -c envoy/redis-tls.yaml     (from the project's root)
#
# Only the cluster `redis` at the end of this file differs; its three changes are numbered. The filter and the link need
# no change. The Redis user needs these rights and no others:
#
#   ACL SETUSER idempotency on >PASSWORD resetkeys ~idem:* resetchannels -@all
#     +eval +evalsha +time +hmget +hget +exists +hset +hdel +del +pexpire +set +getrange +setrange +strlen
--- # redis_kind
# 1. The address of Redis. Envoy resolves the name regularly: the failover of a managed Redis changes its address.
type: STRICT_DNS
connect_timeout: 1s
--- # redis_host
redis.example.com
--- # redis_port
6380
--- # redis_auth
# 2. The user and password of each connection. Without a user name, the password is the default user's. Envoy does not
#    start without the environment variable; `filename` reads a file instead.
{{auth}}
--- # redis_tls
# 3. TLS. Without match_typed_subject_alt_names, Envoy accepts any certificate of the CA.
{{tls}}
