//! The commands that a new user tries first.

mod first_commands;
mod status;
