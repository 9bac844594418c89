kind: VirtualService
spec:
	hosts: [payments]
