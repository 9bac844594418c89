;; The filter `framing` of the cluster redis-link. gRPC puts 5 bytes before each message: 0, and its length. Redis must not see
;; them, and its replies need them.
;;
;; link.yaml has this module in base64. The test `the_framing_of_the_link_is_its_source` prints it when this file was changed.
(module
  ;; Puts bytes in the place of others: buffer (0: request body, 1: response body), start, length; address and length of the new ones.
  (import "env" "proxy_set_buffer_bytes" (func (param i32 i32 i32 i32 i32) (result i32)))
  (memory (export "memory") 1)
  (func (export "proxy_abi_version_0_2_1"))
  ;; Envoy wants it, and has no use for it: this filter reads nothing.
  (func (export "proxy_on_memory_allocate") (param i32) (result i32) (i32.const 0))

  ;; Context, size, whether it is the end. What comes at once is one whole message. Gives 0: go on.
  (func (export "proxy_on_request_body") (param i32 i32 i32) (result i32)
    (call 0 (i32.const 0) (i32.const 0) (i32.const 5) (i32.const 0) (i32.const 0)))

  ;; The same. A reply may be cut anywhere: each piece is a message.
  (func (export "proxy_on_response_body") (param i32 i32 i32) (result i32)
    (if (i32.eqz (local.get 1)) (then (return (i32.const 0))))
    (i32.store8 (i32.const 1) (i32.shr_u (local.get 1) (i32.const 24)))
    (i32.store8 (i32.const 2) (i32.shr_u (local.get 1) (i32.const 16)))
    (i32.store8 (i32.const 3) (i32.shr_u (local.get 1) (i32.const 8)))
    (i32.store8 (i32.const 4) (local.get 1))
    (call 0 (i32.const 1) (i32.const 0) (i32.const 0) (i32.const 0) (i32.const 5))))
