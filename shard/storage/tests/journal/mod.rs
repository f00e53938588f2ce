//! Tests of the journal: a model with random crashes, and a test for each rule of
//! `docs/internals/formats/journal.md`.

mod damage;
mod flips;
mod full;
mod model;
mod rebirth;
mod rules;
mod space;
mod support;
mod thread;
mod unreadable;
mod watched;
