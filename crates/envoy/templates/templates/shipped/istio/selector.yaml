selector:
  matchLabels:
    istio: ingressgateway
