store:
	shared_data: {}
