//! An empty crate that depends on every library of the workspace, with the features that the tests need.
//!
//! Cargo chooses the features of a library by the packages that it is asked to build. Every package has this crate as a
//! dev-dependency, so the gate, the tests of one crate and the simulation all share one build of the libraries.
