"""A Flask application with twenty textbook bugs. `test_textbook.py` describes each bug.

The request header `X-Bug` turns one bug on. Without it, a handler runs the bug's correct *twin*.
With `TEXTBOOK_AUDIT=on`, each commit also writes an audit row, which makes many races visible in the tables.
"""

import hashlib
import json
import os
import secrets
import smtplib
import uuid
from pathlib import Path
from urllib.request import Request, urlopen

import psycopg
import redis
from flask import Flask, abort, g, request
from psycopg.rows import dict_row
from psycopg.types.json import Jsonb

MAX_PIN_ATTEMPTS = 5
MAX_TRANSACTION_ATTEMPTS = 5

app = Flask(__name__)
cache = redis.Redis("cache", socket_timeout=5, decode_responses=True)
last_user = None  # all threads share this, which is the bug `global_user`


def has_bug(name):
    return request.headers.get("X-Bug") == name


def db():
    """Return the connection of the current request."""
    if "db" not in g:
        g.db = psycopg.connect(os.environ["DATABASE_URL"], row_factory=dict_row)
    return g.db


def sql(statement, *values):
    """Run a statement, and return its first row, or None if it has no rows."""
    cursor = db().execute(statement, values)
    return cursor.fetchone() if cursor.description else None


def sql_or_abort(status, statement, *values):
    """Run a statement, and return its first row. If it has no rows, end the request with this status."""
    row = sql(statement, *values)
    if row is None:
        abort(status)
    return row


def commit(action, **detail):
    """Commit the transaction. The arguments are for its audit row."""
    if os.environ["TEXTBOOK_AUDIT"] == "on":
        sql("INSERT INTO audit (user_id, action, detail) VALUES (%s, %s, %s)", g.user, action, Jsonb(detail))
    db().commit()


def add_to_outbox(**job):
    sql("INSERT INTO outbox (job) VALUES (%s)", Jsonb(job))


@app.before_request
def authenticate():
    global last_user
    g.user = int(request.headers.get("X-User", 1))
    last_user = g.user


@app.teardown_request
def close_connection(error):
    if "db" in g:
        g.db.close()


@app.get("/health")
def health():
    return sql("SELECT 1 AS ok")


# Accounts


def read_balance(account_id):
    return sql("SELECT balance FROM accounts WHERE id = %s", account_id)["balance"]


@app.post("/accounts/<int:account_id>/deposits")
def deposit(account_id):
    amount = request.json["amount"]
    if has_bug("lost_update"):
        balance = read_balance(account_id) + amount
        account = sql(
            "UPDATE accounts SET balance = %s, updated_at = now() WHERE id = %s RETURNING *", balance, account_id
        )
    else:
        account = sql(
            "UPDATE accounts SET balance = balance + %s, updated_at = now() WHERE id = %s RETURNING *",
            amount,
            account_id,
        )
    commit("deposit", account=account_id, amount=amount)
    return account


@app.post("/transfers")
def transfer():
    amount = request.json["amount"]
    changes = [(request.json["from"], -amount), (request.json["to"], amount)]
    if not has_bug("deadlock"):
        changes.sort()  # all transfers then lock their rows in the same order
    for account_id, change in changes:
        sql("UPDATE accounts SET balance = balance + %s, updated_at = now() WHERE id = %s", change, account_id)
    commit("transfer", **request.json)
    return {}, 201


@app.get("/summary")
def summary():
    if not has_bug("read_skew"):
        db().isolation_level = psycopg.IsolationLevel.REPEATABLE_READ
    return {"total": read_balance(1) + read_balance(2)}


# Users


def send_welcome_mail(address):
    with smtplib.SMTP("mail", timeout=10, local_hostname="web") as server:
        server.sendmail("shop@example.com", address, f"To: {address}\r\nSubject: Welcome\r\n\r\nHello.")


@app.post("/users")
def sign_up():
    address = request.json["email"]
    if sql("SELECT 1 FROM users WHERE email = %s", address):
        abort(409)
    if has_bug("email_rollback"):
        send_welcome_mail(address)
    user = sql_or_abort(409, "INSERT INTO users (email) VALUES (%s) ON CONFLICT DO NOTHING RETURNING id", address)
    commit("signed up", user=user["id"])
    if not has_bug("email_rollback"):
        send_welcome_mail(address)
    return user, 201


@app.post("/resets")
def request_reset():
    token = secrets.token_urlsafe()
    reset = sql("INSERT INTO reset_tokens (token, user_id) VALUES (%s, %s) RETURNING token", token, g.user)
    commit("reset requested")
    return reset, 201


@app.post("/password")
def reset_password():
    token = request.json["token"]
    if has_bug("token"):
        reset = sql_or_abort(410, "SELECT user_id FROM reset_tokens WHERE token = %s AND used_at IS NULL", token)
        sql("UPDATE reset_tokens SET used_at = now() WHERE token = %s", token)
    else:
        reset = sql_or_abort(
            410, "UPDATE reset_tokens SET used_at = now() WHERE token = %s AND used_at IS NULL RETURNING user_id", token
        )
    salt = secrets.token_hex(8)
    digest = hashlib.sha256((salt + request.json["password"]).encode()).hexdigest()
    sql("UPDATE users SET password = %s, updated_at = now() WHERE id = %s", f"{salt}${digest}", reset["user_id"])
    commit("password reset")
    return {}


@app.post("/pin")
def check_pin():
    key = f"attempts:{g.user}"
    if has_bug("rate_limit"):
        earlier_attempts = int(cache.get(key) or 0)
        if earlier_attempts >= MAX_PIN_ATTEMPTS:
            abort(429)
    attempts, _ = cache.pipeline().incr(key).expire(key, 60, nx=True).execute()
    if not has_bug("rate_limit") and attempts > MAX_PIN_ATTEMPTS:
        abort(429)
    commit("pin checked")
    return {"valid": request.json["pin"] == "4711"}


@app.delete("/admins/<int:user_id>")
def step_down(user_id):
    if not has_bug("write_skew"):
        db().isolation_level = psycopg.IsolationLevel.SERIALIZABLE
    for _ in range(MAX_TRANSACTION_ATTEMPTS):
        try:
            sql_or_abort(409, "SELECT 1 FROM users WHERE is_admin AND id <> %s", user_id)
            sql("UPDATE users SET is_admin = false, updated_at = now() WHERE id = %s", user_id)
            commit("admin removed", user=user_id)
        except psycopg.errors.SerializationFailure:
            db().rollback()
        else:
            return {}
    abort(503)


@app.put("/avatar")
def upload_avatar():
    name = g.user if has_bug("upload") else uuid.uuid4()
    path = Path("media", f"{name}.png")
    path.parent.mkdir(exist_ok=True)
    path.write_bytes(request.data)
    old_path = sql("SELECT avatar FROM users WHERE id = %s FOR NO KEY UPDATE", g.user)["avatar"]
    checksum = hashlib.sha256(request.data).hexdigest()
    sql("UPDATE users SET avatar = %s, avatar_sha = %s, updated_at = now() WHERE id = %s", str(path), checksum, g.user)
    commit("avatar changed")
    if old_path and old_path != str(path):
        Path(old_path).unlink(missing_ok=True)
    return {}


@app.get("/avatar")
def download_avatar():
    path = sql("SELECT avatar FROM users WHERE id = %s", g.user)["avatar"]
    if not path:
        abort(404)
    return Path(path).read_bytes()


# Workshops


@app.post("/workshops/<int:workshop_id>/bookings")
def book_seat(workshop_id):
    if has_bug("limit"):
        workshop = sql("SELECT seats FROM workshops WHERE id = %s", workshop_id)
    else:
        workshop = sql("SELECT seats FROM workshops WHERE id = %s FOR UPDATE", workshop_id)
    seats = workshop["seats"]
    booked_seats = sql("SELECT count(*) FROM bookings WHERE workshop_id = %s", workshop_id)["count"]
    if booked_seats >= seats:
        abort(409)
    insert = "INSERT INTO bookings VALUES (%s, %s, %s) ON CONFLICT DO NOTHING RETURNING id"
    booking = sql_or_abort(409, insert, uuid.uuid4(), workshop_id, g.user)
    commit("booked", booking=str(booking["id"]))
    return booking, 201


# Products


@app.post("/products")
def create_product():
    product = sql("INSERT INTO products (name, price) VALUES (%s, 5) RETURNING id, name", request.json["name"])
    if not has_bug("dual_write"):
        add_to_outbox(index=product)
    commit("product created", product=product["id"])
    if has_bug("dual_write"):
        cache.hset("search", product["id"], product["name"])
    return product, 201


@app.get("/search")
def search():
    return sorted(cache.hvals("search"))


@app.get("/products/<int:product_id>")
def show_product(product_id):
    if has_bug("stale_cache"):
        key = f"product:{product_id}"
    else:
        version = sql("SELECT version FROM products WHERE id = %s", product_id)["version"]
        key = f"product:{product_id}:v{version}"
    encoded_product = cache.get(key)
    if encoded_product is None:
        encoded_product = json.dumps(sql("SELECT name, price FROM products WHERE id = %s", product_id))
        cache.set(key, encoded_product, ex=3600)
    return json.loads(encoded_product)


@app.put("/products/<int:product_id>")
def set_price(product_id):
    price = request.json["price"]
    sql("UPDATE products SET price = %s, version = version + 1, updated_at = now() WHERE id = %s", price, product_id)
    if has_bug("stale_cache"):
        cache.delete(f"product:{product_id}")
    commit("price changed", product=product_id, **request.json)
    return {}


# Orders


@app.post("/orders")
def create_order():
    db().autocommit = has_bug("half_done")
    key = request.headers.get("Idempotency-Key")
    if key:
        if not has_bug("idempotency"):
            has_lock = sql("SELECT pg_try_advisory_xact_lock(hashtext(%s)) AS won", key)["won"]
            if not has_lock:
                abort(409)
        earlier_request = sql("SELECT response FROM idempotency_keys WHERE key = %s", key)
        if earlier_request:
            return earlier_request["response"], 201
    order_id = str(uuid.uuid4())
    product_id = request.json["product"]
    sql("INSERT INTO orders (id, user_id) VALUES (%s, %s)", order_id, g.user)
    sql("INSERT INTO order_lines (order_id, product_id, quantity) VALUES (%s, %s, 1)", order_id, product_id)
    sql("UPDATE products SET stock = stock - 1, updated_at = now() WHERE id = %s", product_id)
    response = {"id": order_id}
    if key:
        sql("INSERT INTO idempotency_keys VALUES (%s, %s) ON CONFLICT DO NOTHING", key, Jsonb(response))
    commit("ordered", order=order_id)
    return response, 201


@app.post("/orders/<order_id>/pay")
def pay(order_id):
    if has_bug("double_charge"):
        order = sql_or_abort(404, "SELECT status FROM orders WHERE id = %s", order_id)
        headers = {}
    else:
        order = sql_or_abort(404, "SELECT status FROM orders WHERE id = %s FOR UPDATE", order_id)
        headers = {"Idempotency-Key": order_id}
    if order["status"] == "paid":
        abort(409)
    body = json.dumps({"order": order_id}).encode()
    charge = json.load(urlopen(Request("http://payments:9000/charges", body, headers), timeout=10))
    sql("UPDATE orders SET status = 'paid', charge_id = %s, updated_at = now() WHERE id = %s", charge["id"], order_id)
    commit("paid", order=order_id)
    return {}


@app.post("/invoices")
def create_invoice():
    if has_bug("invoice"):
        number = sql("SELECT coalesce(max(right(number, 4)::int), 0) + 1 AS value FROM invoices")["value"]
    else:
        number = sql("UPDATE counters SET value = value + 1 WHERE name = 'invoice' RETURNING value")["value"]
    insert = "INSERT INTO invoices (number, user_id, amount) VALUES (to_char(now(), 'YYYY-') || %s, %s, %s) RETURNING *"
    invoice = sql(insert, f"{number:04}", g.user, request.json["amount"])
    commit("invoiced", invoice=invoice["id"])
    return invoice, 201


@app.post("/exports")
def request_export():
    export = sql("INSERT INTO exports (user_id) VALUES (%s) RETURNING id", g.user)
    if has_bug("job_before_commit"):
        cache.rpush("jobs", json.dumps({"export": export["id"]}))
    else:
        add_to_outbox(export=export["id"])
    commit("export requested", export=export["id"])
    return export, 202


# Subscriptions


@app.post("/trial")
def start_trial():
    insert = "INSERT INTO subscriptions VALUES (%s, now() + interval '14 days') ON CONFLICT DO NOTHING RETURNING 1"
    sql_or_abort(409, insert, g.user)
    commit("trial started")
    return {}, 201


@app.post("/webhooks/renewed")
def renew_subscription():
    event_id = request.json["id"]
    if sql("SELECT 1 FROM webhook_events WHERE id = %s", event_id):
        return {}
    inserted_event = sql("INSERT INTO webhook_events VALUES (%s) ON CONFLICT DO NOTHING RETURNING 1", event_id)
    if inserted_event or has_bug("expiry"):
        sql(
            "UPDATE subscriptions SET expires_at = greatest(expires_at, now()) + interval '30 days', "
            "updated_at = now() WHERE user_id = %s",
            g.user,
        )
        commit("renewed", event=event_id)
    return {}


# Pages


@app.post("/pages")
def create_page():
    sql_or_abort(403, "SELECT 1 FROM users WHERE id = %s", g.user)
    author = last_user if has_bug("global_user") else g.user
    page = sql("INSERT INTO pages (author_id, body) VALUES (%s, %s) RETURNING *", author, request.json["body"])
    commit("page created", page=page["id"])
    return page, 201, {"ETag": str(page["version"])}


@app.put("/pages/<int:page_id>")
def replace_page(page_id):
    body = request.json["body"]
    seen_version = int(request.headers["If-Match"])
    new_version = seen_version + 1
    update = "UPDATE pages SET body = %s, version = %s, updated_at = now() WHERE id = %s"
    if has_bug("etag"):
        page = sql_or_abort(404, "SELECT version FROM pages WHERE id = %s", page_id)
        if page["version"] != seen_version:
            abort(412)
        sql(update, body, new_version, page_id)
    else:
        sql_or_abort(412, update + " AND version = %s RETURNING 1", body, new_version, page_id, seen_version)
    commit("page replaced", page=page_id)
    return {}, {"ETag": str(new_version)}


@app.patch("/pages/<int:page_id>")
def edit_page(page_id):
    body = request.json["body"]
    if has_bug("soft_delete"):
        page = sql_or_abort(404, "SELECT * FROM pages WHERE id = %s AND deleted_at IS NULL", page_id)
        update = "UPDATE pages SET body = %s, deleted_at = %s, updated_at = now() WHERE id = %s"
        sql(update, body, page["deleted_at"], page_id)
    else:
        update = "UPDATE pages SET body = %s, updated_at = now() WHERE id = %s AND deleted_at IS NULL RETURNING 1"
        sql_or_abort(404, update, body, page_id)
    commit("page edited", page=page_id)
    return {}


@app.delete("/pages/<int:page_id>")
def delete_page(page_id):
    sql_or_abort(404, "UPDATE pages SET deleted_at = now() WHERE id = %s AND deleted_at IS NULL RETURNING 1", page_id)
    commit("page deleted", page=page_id)
    return {}
