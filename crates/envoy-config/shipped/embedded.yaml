--- # about
# A static Envoy (1.36 or newer) with the filter on its embedded store, in front of one service.
#
#   make build && envoy -c envoy/embedded.yaml      (from the project's root: the module's path is relative)
#
# The embedded store is in the memory of this Envoy process. All its workers share it, and a restart loses it. Use it with one
# Envoy, or with several if each caller always reaches the same one.
