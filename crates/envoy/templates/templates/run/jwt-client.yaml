# jwt_authn can't check these claims. Only this script puts a token where the scope reads it, so its failure accepts none.
name: jwt_client
typed_config:
  "@type": type.googleapis.com/envoy.extensions.filters.http.lua.v3.Lua
  default_source_code:
    inline_string: |
      local FILTER = "envoy.filters.http.jwt_authn"
      local CLIENTS = { {% for client in jwt.clients %}[{{ crate::run::jwt::lua_text(client) }}] = true, {% endfor %}}
      function envoy_on_request(handle)
        local metadata = handle:streamInfo():dynamicMetadata()
        local claims = (metadata:get(FILTER) or {})["{{ crate::run::jwt::UNCHECKED }}"]
        if claims and CLIENTS[claims.client_id or claims.azp or false] then
          metadata:set(FILTER, {{ crate::run::jwt::lua_text(jwt.metadata_key) }}, claims)
        elseif claims then
          metadata:set(FILTER, "idempotency-failure", { message = "Jwt has no accepted client_id or azp" })
        end
      end
