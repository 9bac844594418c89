--- # file
# The filter of envoy/ecds.yaml. To change it, write the new version beside this file, check it, and `mv` it over this one.
# If Envoy rejects it, the old version stays active.
resources:
- "@type": type.googleapis.com/envoy.config.core.v3.TypedExtensionConfig
  {{filter}}
