//! The recipes, as they are shipped or shown.

mod apis;
mod howto;
mod mcp;
mod openai;
mod webhooks;
