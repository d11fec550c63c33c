"""Queries PostgreSQL through libpq, with and without a timeout."""

import time

import psycopg

time.sleep(1)
with psycopg.connect("host=db user=postgres", autocommit=True) as connection:
    print(connection.execute("select 6 * 7, random() < 1").fetchone())
    connection.execute("set statement_timeout = 500")
    try:
        connection.execute("select pg_sleep(2)")
    except psycopg.errors.QueryCanceled:
        print("cancelled")
