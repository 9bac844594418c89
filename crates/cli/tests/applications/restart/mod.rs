//! Follows docs/operate/restart.md with real services and proxies, and counts how often each payment ran.

mod front;
mod load;
mod page;
mod proxies;
mod proxy;
mod remedies;
mod script;
mod shop;
mod terminal;
