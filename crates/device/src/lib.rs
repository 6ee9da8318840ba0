//! Device licenses on a production line.
