local function has_covered_method(headers)
  local method = (headers:get(":method") or ""):upper()
  for _, covered in ipairs(METHODS) do
    if method == covered then return true end
  end
  return false
end

local function may_have_covered_path(headers)
  local path = (headers:get(":path") or ""):lower():match("^[^?]*")
  -- A service may read such a path as any other.
  if path:find("[%%;\\]") or path:find("/[/.]") then return true end
  for _, prefix in ipairs(PATH_PREFIXES) do
    if path:sub(1, #prefix) == prefix then return true end
  end
  return false
end

function envoy_on_request(handle)
  local headers = handle:headers()
  for _, name in ipairs(TRACE_HEADERS) do headers:remove(CARRIER_PREFIX .. name) end
  if REQUIRED_HEADER and not headers:get(REQUIRED_HEADER) then return end
  if not (has_covered_method(headers) and may_have_covered_path(headers)) then return end

  -- If the call fails, its response has none of these headers, and the request goes on without them.
  local call = { [":method"] = "GET", [":path"] = "/", [":authority"] = ECHO_CLUSTER }
  local echoed = handle:httpCall(ECHO_CLUSTER, call, "", 1000)
  for _, name in ipairs(TRACE_HEADERS) do
    if echoed[name] then handle:headers():add(CARRIER_PREFIX .. name, echoed[name]) end
  end
end
