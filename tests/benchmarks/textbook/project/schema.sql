CREATE DOMAIN stamp AS timestamptz NOT NULL DEFAULT now();

CREATE TABLE users (
    id serial PRIMARY KEY,
    email text UNIQUE NOT NULL,
    password text,
    is_admin bool NOT NULL DEFAULT false,
    avatar text,
    avatar_sha text,
    created_at stamp,
    updated_at stamp
);

CREATE TABLE audit (
    id bigserial PRIMARY KEY,
    user_id int REFERENCES users,
    action text NOT NULL,
    detail jsonb,
    created_at stamp
);

CREATE TABLE accounts (
    id serial PRIMARY KEY,
    user_id int REFERENCES users,
    balance int NOT NULL,
    updated_at stamp
);

CREATE TABLE reset_tokens (
    token text PRIMARY KEY,
    user_id int REFERENCES users,
    used_at timestamptz,
    created_at stamp
);

CREATE TABLE workshops (
    id serial PRIMARY KEY,
    seats int NOT NULL
);

CREATE TABLE bookings (
    id uuid PRIMARY KEY,
    workshop_id int REFERENCES workshops,
    user_id int REFERENCES users,
    created_at stamp,
    UNIQUE (workshop_id, user_id)
);

CREATE TABLE products (
    id serial PRIMARY KEY,
    name text NOT NULL,
    price int NOT NULL,
    stock int NOT NULL DEFAULT 10,
    version int NOT NULL DEFAULT 1,
    updated_at stamp
);

CREATE TABLE orders (
    id uuid PRIMARY KEY,
    user_id int REFERENCES users,
    status text NOT NULL DEFAULT 'new',
    charge_id text,
    created_at stamp,
    updated_at stamp
);

CREATE TABLE order_lines (
    id serial PRIMARY KEY,
    order_id uuid REFERENCES orders,
    product_id int REFERENCES products,
    quantity int
);

CREATE TABLE idempotency_keys (
    key text PRIMARY KEY,
    response jsonb,
    created_at stamp
);

CREATE TABLE exports (
    id serial PRIMARY KEY,
    user_id int REFERENCES users,
    status text NOT NULL DEFAULT 'queued',
    created_at stamp,
    updated_at stamp
);

CREATE TABLE outbox (
    id bigserial PRIMARY KEY,
    job jsonb NOT NULL,
    created_at stamp
);

CREATE TABLE subscriptions (
    user_id int PRIMARY KEY REFERENCES users,
    expires_at timestamptz NOT NULL,
    updated_at stamp
);

CREATE TABLE webhook_events (
    id text PRIMARY KEY,
    created_at stamp
);

CREATE TABLE counters (
    name text PRIMARY KEY,
    value int NOT NULL
);

CREATE TABLE invoices (
    id serial PRIMARY KEY,
    number text NOT NULL,
    user_id int REFERENCES users,
    amount int,
    created_at stamp
);

CREATE TABLE pages (
    id serial PRIMARY KEY,
    author_id int REFERENCES users,
    body text,
    version int NOT NULL DEFAULT 1,
    deleted_at timestamptz,
    created_at stamp,
    updated_at stamp
);

INSERT INTO users (email, is_admin) VALUES
    ('ann@example.com', true),
    ('bob@example.com', true),
    ('cy@example.com', false),
    ('di@example.com', false);
INSERT INTO accounts (user_id, balance) VALUES (1, 100), (1, 100);
INSERT INTO workshops (seats) VALUES (3);
INSERT INTO products (name, price) VALUES ('mug', 10), ('cap', 20);
INSERT INTO counters VALUES ('invoice', 0);
