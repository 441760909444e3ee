// The outbox table, as `taskmesh outbox init` creates it.

/** The channel on which a commit wakes the relays. */
export const CHANNEL = "taskmesh_outbox";

/** The first halves of the advisory lock keys. The second half is the table's OID. */
export const LOCKS = { relay: 1_953_326_443, notify: 1_953_326_444, init: 1_953_326_445 } as const;

/** The last entry of a row's `tracestate` if its writer has the task's definition. The relay removes it. */
export const DECLARED_ENTRY = "taskmesh=declared";

/** Creates `taskmesh_outbox` in the current schema of PostgreSQL 13 or later. It is safe to run again. */
export const OUTBOX_SQL: string = `-- A ULID: milliseconds, then microseconds, then 56 random bits.
CREATE OR REPLACE FUNCTION taskmesh_outbox_id() RETURNS text LANGUAGE plpgsql AS $$
DECLARE
  micros bigint := extract(epoch FROM clock_timestamp()) * 1000000;
  stamp bigint := (micros / 1000) * 1024 + micros % 1000;
  uuid text := upper(gen_random_uuid()::text);
  id text := '';
BEGIN
  FOR shift IN REVERSE 55..0 BY 5 LOOP
    id := id || substr('0123456789ABCDEFGHJKMNPQRSTVWXYZ', ((stamp >> shift) & 31)::integer + 1, 1);
  END LOOP;
  RETURN id || left(uuid, 2) || right(uuid, 12);
END $$;

CREATE TABLE IF NOT EXISTS taskmesh_outbox (
  seq bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
  id varchar(26) NOT NULL DEFAULT taskmesh_outbox_id(),
  type text NOT NULL,
  -- Unlike jsonb, json keeps numbers and the order of keys as they were written.
  data json,
  options jsonb,
  created_at timestamptz NOT NULL DEFAULT clock_timestamp(),
  status text NOT NULL DEFAULT 'ready' CHECK (status IN ('ready', 'waiting', 'rejected')),
  error text,
  bytes integer GENERATED ALWAYS AS (
    octet_length(type) + coalesce(octet_length(data::text), 0) + coalesce(octet_length(options::text), 0)
  ) STORED
) WITH (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 5000, vacuum_truncate = false);

CREATE INDEX IF NOT EXISTS taskmesh_outbox_status ON taskmesh_outbox (status, seq);

-- Transactions that notify commit one at a time, so of those that commit together only one does.
CREATE OR REPLACE FUNCTION taskmesh_outbox_notify() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
  IF pg_try_advisory_xact_lock(${LOCKS.notify}, TG_RELID::integer) THEN
    PERFORM pg_notify('${CHANNEL}', '');
  END IF;
  RETURN NULL;
END $$;

DO $$
BEGIN
  CREATE CONSTRAINT TRIGGER taskmesh_outbox_notify AFTER INSERT ON taskmesh_outbox
    DEFERRABLE INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION taskmesh_outbox_notify();
EXCEPTION WHEN duplicate_object THEN NULL;
END $$;
`;
