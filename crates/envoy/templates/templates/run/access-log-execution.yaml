is_execution: true
content_type: "%RESP(content-type)%"
{% include "run/access-log-upstream.yaml" %}
