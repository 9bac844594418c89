# Without this, the extensions of the Gateway's own EnvoyExtensionPolicy are off on this route.
{%- if plugin.store.works_before_1_9() %}
# Before Envoy Gateway 1.9, remove the field, and copy those extensions into this policy.
{%- endif %}
mergeType: JSONMerge
