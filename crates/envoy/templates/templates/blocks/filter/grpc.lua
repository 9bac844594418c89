function envoy_on_response(h) if h:headers():get("x-idempotency-needs-body") then h:body(true) end end
