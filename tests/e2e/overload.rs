//! Overload: many requests at once, large responses, a slow path to Redis, stalls and configuration pushes.
