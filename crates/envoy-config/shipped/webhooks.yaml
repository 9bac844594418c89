--- # about
# Webhooks of several senders: each event runs once, however often its sender delivers it.
#
#   make build && envoy -c envoy/recipes/webhooks.yaml      (from the project's root: the module's path is relative)
#
# Take the rule of your sender, and put it behind the check of its signature. docs/howto/key-sources.md explains the rules.
--- # plugin
{
  "store": {
    {{store}}
  },
  "defaults": {
    "replay_statuses": ["2xx"],
    "on_failure": "release",
    "record_ttl": "72h",
    "trust_route_retries": true
  },
  "rules": [
    {
      "name": "stripe",
      "match": { "methods": ["POST"], "path": { "prefix": "/webhooks/stripe" } },
      "scope": [ { "constant": "stripe" } ],
      "key": { "from": [ { "body": "/id" } ] },
      "fingerprint": { "body": { "as": "value", "exclude": ["/pending_webhooks"] } }
    },
    {
      "name": "github",
      "match": { "methods": ["POST"], "path": { "prefix": "/webhooks/github" } },
      "scope": [ { "constant": "github" } ],
      "header": "x-github-delivery"
    },
    {
      "name": "standard-webhooks",
      "match": { "methods": ["POST"], "path": { "prefix": "/webhooks/standard" } },
      "scope": [ { "constant": "standard" } ],
      "header": "webhook-id"
    },
    {
      "name": "adyen",
      "match": { "methods": ["POST"], "path": { "prefix": "/webhooks/adyen" } },
      "scope": [ { "constant": "adyen" } ],
      "key": {
        "from": [
          {
            "all": [
              { "body": "/notificationItems/0/NotificationRequestItem/eventCode" },
              { "body": "/notificationItems/0/NotificationRequestItem/pspReference" }
            ]
          }
        ]
      },
      "fingerprint": { "body": { "as": "value" } }
    },
    {
      "name": "cloudevents",
      "match": { "methods": ["POST"], "path": { "prefix": "/webhooks/cloudevents" } },
      "scope": [ { "constant": "cloudevents" } ],
      "key": {
        "from": [
          { "all": [ { "header": "ce-source" }, { "header": "ce-id" } ] },
          { "all": [ { "body": "/source" }, { "body": "/id" } ] }
        ]
      },
      "fingerprint": { "body": { "as": "value" } }
    },
    {
      "name": "square",
      "match": { "methods": ["POST"], "path": { "prefix": "/webhooks/square" } },
      "scope": [ { "constant": "square" } ],
      "key": { "from": [ { "body": "/event_id" } ] },
      "fingerprint": { "body": { "as": "value" } }
    }
  ]
}
--- # plugin_notes
# Only 2xx is kept, and any other answer lets the next delivery run: a forged event with a guessed id can't take the place of the
# real one. Senders try again for up to three days.
