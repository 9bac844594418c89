# A retry must be the same request as the first attempt, or it gets 422.
  {%- if head.has_several_listeners %} The port in its Host header counts,
  # so that a request to one listener doesn't get the response of another.
  {%- else %} It may arrive on another port.
  {%- endif -%}
