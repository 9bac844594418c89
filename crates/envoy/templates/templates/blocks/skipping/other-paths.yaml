and_matcher:
  predicate:
  {%- for prefix in prefixes %}
  - not_matcher:
      {{ HeaderTest::prefix(":path", prefix)|indent(6) }}
  {%- endfor %}
  {%- for header in key_headers %}
  - not_matcher:
      {{ HeaderTest::regex(header, ".*")|indent(6) }}
  {%- endfor %}
  # Any other path, such as /x/../y or /%79, may be another spelling of a covered one.
  - {{ HeaderTest::regex(":path", PLAIN_PATH)|indent(4) }}
