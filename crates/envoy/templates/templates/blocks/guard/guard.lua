local GUARD = "idempotency_retry_guard"

local function is_claimed(handle)
  local state = handle:streamInfo():filterState()
  if state:get("wasm.idempotency.claimed") then return true end
  local line = state:get("wasm.idempotency") or ""
  return line:find("^executing") or line:find("^unprotected")
end

function envoy_on_request(handle)
  local sent = handle:headers():get("x-idempotency-sent")
  handle:headers():remove("x-idempotency-sent")
  if not is_claimed(handle) then return end

  -- A refused HTTP/2 stream has sent bytes too. A route that retries no other reset says so in its metadata.
  local metadata = handle:streamInfo():dynamicMetadata()
  local notes = metadata:get(GUARD) or {}
  local has_only_safe_resets = handle:metadata():get("only_safe_resets") == true and not notes.has_retry_header
  if has_only_safe_resets and notes.state ~= "answered" then
    metadata:set(GUARD, "state", "safe_resets")
  elseif sent == "0" then
    metadata:set(GUARD, "state", "first_send")
  else
    handle:respond({ [":status"] = "502" }, "the request may have reached the service, and was not sent again")
  end
end

function envoy_on_response(handle)
  if not is_claimed(handle) then return end

  handle:streamInfo():dynamicMetadata():set(GUARD, "state", "answered")
  -- The router retries no response that has this header, so the client gets the service's own.
  if not handle:headers():get("x-envoy-ratelimited") then
    handle:headers():add("x-envoy-ratelimited", GUARD)
  end
end
