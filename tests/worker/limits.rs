//! A limit admits what it says.
