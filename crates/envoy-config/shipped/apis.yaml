--- # about
# APIs whose own specification says how requests are repeated.
#
#   make build && envoy -c envoy/recipes/apis.yaml      (from the project's root: the module's path is relative)
#
# Take the rule of your API. docs/howto/key-sources.md explains the rules.
--- # plugin
{
  "store": {
    {{store}}
  },
  "defaults": {
    "scope": [ { "header": "x-account-id" } ],
    "record_ttl": "24h",
    "trust_route_retries": true,
    "fingerprint": { "body": { "as": "value" } }
  },
  "rules": [
    {
      "name": "checkout",
      "match": { "methods": ["POST"], "path": { "prefix": "/checkout_sessions" } },
      "scope": [ { "header": "x-account-id" }, { "property": ["request", "url_path"] } ]
    },
    {
      "name": "mcp",
      "match": { "methods": ["POST"], "path": { "exact": "/mcp" } },
      "key": { "from": [ { "all": [ { "header": "mcp-session-id" }, { "body": "/method" }, { "body": "/id" } ] } ] },
      "missing_key": "pass",
      "fingerprint": { "body": { "as": "value", "exclude": ["/params/_meta"] } }
    },
    {
      "name": "iceberg",
      "match": { "methods": ["POST", "DELETE"], "path": { "prefix": "/catalog/v1/" } },
      "key": { "format": "uuid" },
      "missing_key": "pass"
    },
    {
      "name": "aip-155",
      "match": { "methods": ["POST", "PATCH", "DELETE"], "path": { "prefix": "/v1/" } },
      "key": {
        "format": "uuid",
        "from": [ { "query": "request_id" }, { "query": "requestId" }, { "body": "/request_id" }, { "body": "/requestId" } ]
      },
      "missing_key": "pass"
    }
  ]
}
--- # plugin_notes
# `checkout`: the Agentic Commerce Protocol. `mcp`: calls of tools (Model Context Protocol), by the number that a session gives each.
# `iceberg`: the Iceberg REST catalogue. `aip-155`: Google's API Improvement Proposal 155.
