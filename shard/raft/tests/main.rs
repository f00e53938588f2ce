//! Tests of the consensus core through its interface: scripted, timed and random.

mod check_quorum;
mod codec;
mod divergence;
mod golden;
mod members;
mod old_copies;
mod quiescence;
mod recovery;
mod scripts;
mod simulation;
mod slow_disks;
mod timed;
mod undelivered;
