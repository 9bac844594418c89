//! What `protect` and `envoy-snippet` share: the steps from the filter's settings to a file for
//! Envoy.
//!
//! `link` describes Envoy's way to Redis, `insertion` adds the filter to the user's bootstrap,
//! `text` gives the result its final form, and `comparison` says what it does to the retries of
//! earlier requests. `protected` and `store` do the first two for the section `envoy`, which `init`
//! tries too.

pub mod comparison;
pub mod insertion;
pub mod link;
pub mod protected;
pub mod store;
pub mod text;
