//! Plans a cluster and installs the bundle of each host.
