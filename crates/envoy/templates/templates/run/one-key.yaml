name: one_key
typed_config:
  "@type": type.googleapis.com/envoy.extensions.filters.http.lua.v3.Lua
  default_source_code:
    inline_string: |
      local names = { {% for name in key.compared %}"{{ name }}", {% endfor %}}
      function envoy_on_request(handle)
        local key
        for _, name in ipairs(names) do
          local value = handle:headers():get(name)
          if key and value and value ~= key then
            handle:respond({ [":status"] = "400" }, "These headers must not have different keys: " .. table.concat(names, ", ") .. "\n")
            return
          end
          key = key or value
        end
      end
