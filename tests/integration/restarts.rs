//! Nodes that restart or resume after a pause.
