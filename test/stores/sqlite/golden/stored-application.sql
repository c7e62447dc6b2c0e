-- An application's database with a fence and an idempotency record, as written by commit 8c1611f.
BEGIN TRANSACTION;
CREATE TABLE "holdfast_fence" (
  resource TEXT NOT NULL COLLATE BINARY PRIMARY KEY,
  token INTEGER NOT NULL,
  claim TEXT NOT NULL
) WITHOUT ROWID, STRICT;
INSERT INTO "holdfast_fence" VALUES('held/plain',1797618907519000,'claim-plain');
CREATE TABLE "holdfast_record" (
  key TEXT NOT NULL COLLATE BINARY PRIMARY KEY,
  state INTEGER NOT NULL,
  fingerprint TEXT NOT NULL,
  claim TEXT NOT NULL,
  holder TEXT NOT NULL,
  token INTEGER NOT NULL,
  attempt INTEGER NOT NULL,
  after_unknown INTEGER NOT NULL,
  term_ms INTEGER NOT NULL,
  keep_ms INTEGER NOT NULL,
  end_is INTEGER NOT NULL,
  end_text TEXT
) STRICT;
INSERT INTO "holdfast_record" VALUES('tenant%3A7:POST /payments:in a transaction',2,'f','e72a3103-0d8f-42f8-ad6c-ed5ccc33a800','web:1',1797618907711000,1,0,0,2081442907712,1,'{"saved":5}');
CREATE TABLE reports (id TEXT PRIMARY KEY, body TEXT, fence INTEGER);
INSERT INTO "reports" VALUES('daily','first',1797618907519000);
CREATE TRIGGER "holdfast_fence_of_reports" BEFORE UPDATE ON "reports"
WHEN OLD."fence" IS NOT NULL AND (NEW."fence" IS NULL OR CAST(NEW."fence" AS INTEGER) < CAST(OLD."fence" AS INTEGER))
BEGIN
  SELECT RAISE(ABORT, 'stale token: this row has been written under a bigger one');
END;
COMMIT;
