"""The simulated environment of a job: scheduler, disks, locks, processes, the operator and the faults."""
