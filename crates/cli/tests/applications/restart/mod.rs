//! Follows docs/operate/restart.md with real services and proxies, and counts how often each
//! payment ran.

mod front;
mod health_check;
mod load;
mod page;
mod payments_only;
mod protected_shop;
mod proxies;
mod proxy;
mod remedies;
mod script;
mod shop;
mod terminal;
mod two_services;
mod waiting;
