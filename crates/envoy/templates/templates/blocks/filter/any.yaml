{%- match self %}
{%- when Self::Idempotency(filter) -%}
{{ filter }}
{%- when Self::Skipping(filter) -%}
{{ filter }}
{%- when Self::BodyReader(vm) -%}
{% include "blocks/filter/body-reader.yaml" %}
{%- when Self::GrpcLua -%}
{% include "blocks/filter/grpc-lua.yaml" %}
{%- when Self::EcdsExample -%}
{% include "shipped/ecds-filter.yaml" %}
{%- when Self::ChooseRoute -%}
{% include "shipped/choose-route-filter.yaml" %}
{%- endmatch %}
