static_resources: {}
