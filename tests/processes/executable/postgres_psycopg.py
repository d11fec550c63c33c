"""A client with libpq, which runs as an executable. It creates a table, and reads it."""

import sys
import time

import psycopg

if __name__ == "__main__":
    time.sleep(0.1)
    with psycopg.connect("host=db user=postgres", autocommit=True) as session:
        session.execute("create table first as select 1")
        [(number,)] = session.execute("select * from first")
    sys.stdout.write(f"{number}\n")
