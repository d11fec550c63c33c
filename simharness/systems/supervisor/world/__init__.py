"""The simulated environment, or *world*, in which the job supervisor is tested.

A world holds one job with its supervisors, batch scheduler, disks, lock, operator and trainers (the
job's own processes). One seed determines the world's parameters, the interleaving and all faults.
Start reading at `world.py`, which performs one step at a time.
"""
