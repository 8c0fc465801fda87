CREATE TABLE accounts (id bigint PRIMARY KEY, balance bigint NOT NULL CHECK (balance >= 0));

-- This shard's halves of transfers. `paid` is NULL while one waits, and its amount is not in the balance yet.
CREATE TABLE entries (
    order_no bigint, debit boolean, payer bigint NOT NULL, payee bigint NOT NULL, amount bigint NOT NULL, paid boolean,
    ticket text, PRIMARY KEY (order_no, debit)
);
CREATE INDEX ON entries (order_no) WHERE paid IS NULL;

-- One row: the last transaction that the tables above reflect, and the number of the process that may write.
CREATE TABLE progress (bookmark text NOT NULL, order_no bigint NOT NULL, writer bigint NOT NULL);
INSERT INTO progress VALUES ('', 0, 0);
