"""Raft (Ongaro and Ousterhout 2014) with a key-value store and its clients. `kind` connects it to the simulator."""
