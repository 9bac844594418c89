local GUARD = "idempotency_retry_guard"

-- The router removes these headers before the guard runs.
function envoy_on_request(handle)
  local headers = handle:headers()
  if headers:get("x-envoy-retry-on") or headers:get("x-envoy-hedge-on-per-try-timeout") then
    handle:streamInfo():dynamicMetadata():set(GUARD, "has_retry_header", true)
  end
end

function envoy_on_response(handle)
  local headers = handle:headers()
  local ending = headers:get("x-idempotency-ending") or ""
  headers:remove("x-idempotency-ending")
  local metadata = handle:streamInfo():dynamicMetadata()
  local state = (metadata:get(GUARD) or {}).state
  if not state then return end

  if headers:get("x-envoy-ratelimited") == GUARD then headers:remove("x-envoy-ratelimited") end

  local sent, details, service_ms = ending:match("^(%d+) (%S*) ?(%d*)")
  local status = headers:get(":status")
  if details == "via_upstream" and (status == "503" or status == "408") then
    metadata:set(GUARD, "service_ms", service_ms)
  end

  local is_of_router = details:find("^upstream_") or details == "no_healthy_upstream" or details == "response_timeout"
  if sent == "0" and is_of_router then
    metadata:set(GUARD, "attempts", "0")
    metadata:set(GUARD, "details", "nothing_sent")
  elseif details == "via_upstream" or details:find("{remote_refused_stream_reset") or state == "safe_resets" then
    -- Only the last attempt can have run.
    metadata:set(GUARD, "attempts", "1")
  elseif not details:find("timeout$") then
    -- The details describe the last attempt, but an earlier one may have run.
    metadata:set(GUARD, "details", "upstream_reset")
  end
end
