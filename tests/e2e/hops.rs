//! What is known of a request that was lost on its way to the service.
