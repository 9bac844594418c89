# Add this patch to whatever manages the pods. Once the chart is installed, a pod without it answers 500.
spec:
  template:
    metadata:
      annotations:
        # A stopping proxy waits longer than a payment may take.
        proxy.istio.io/config: {{ self.config_annotation() }}
        # A native sidecar would start before the init container.
        sidecar.istio.io/nativeSidecar: "false"
        sidecar.istio.io/userVolumeMount: {{ self.mounts_annotation() }}
    spec:
      terminationGracePeriodSeconds: {{ self.grace_seconds() }}
      volumes: [ { name: module, emptyDir: {} } ]
      # It puts the filter's module into the pod, so that a new proxy needn't download it.
      initContainers:
      - name: module
        image: {{ crate::blocks::Scalar::json(image) }}
        args: [ module, /module/idempotency.wasm ]
        volumeMounts: [ { name: module, mountPath: /module } ]
        securityContext:
          runAsNonRoot: true
          allowPrivilegeEscalation: false
          capabilities: { drop: [ ALL ] }
          seccompProfile: { type: RuntimeDefault }
      {%- if let Some(sleeping) = sleeping %}
      {%- if !sleeping.is_empty() %}
      # Requests still arrive for some seconds after a pod is told to stop.
      containers:
      {%- for name in sleeping %}
      - name: {{ crate::blocks::Scalar::json(name) }}
        lifecycle: { preStop: { sleep: { seconds: {{ self::PRE_STOP.as_secs() }} } } }
      {%- endfor %}
      {%- endif %}
      {%- else %}
      containers:
      - name: istio-proxy
        volumeMounts: [ { name: module, mountPath: /module } ]
      {%- endif %}

