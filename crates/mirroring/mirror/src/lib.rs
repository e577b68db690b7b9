//! The stored state and the rules of mirroring.
