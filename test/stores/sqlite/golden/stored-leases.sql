-- Leases and idempotency records, as written by commit 8c1611f.
PRAGMA page_size = 1024;
PRAGMA journal_mode = wal;
PRAGMA application_id = 1215063142;
PRAGMA user_version = 1;
BEGIN TRANSACTION;
CREATE TABLE holdfast_file (
  id INTEGER NOT NULL PRIMARY KEY CHECK (id = 1),
  offset_ms INTEGER NOT NULL,
  pruned_token INTEGER NOT NULL
) STRICT;
INSERT INTO "holdfast_file" VALUES(1,0,0);
CREATE TABLE holdfast_lease (
  key TEXT NOT NULL COLLATE BINARY PRIMARY KEY,
  token INTEGER NOT NULL,
  claim TEXT NOT NULL,
  holder TEXT NOT NULL,
  ttl_ms INTEGER NOT NULL,
  granted_ms INTEGER NOT NULL,
  expires_ms INTEGER NOT NULL,
  revoked INTEGER NOT NULL,
  changes INTEGER NOT NULL,
  meta TEXT,
  last_ended TEXT NOT NULL,
  ended TEXT,
  queue TEXT,
  reserved_until_ms INTEGER NOT NULL,
  at_ms INTEGER NOT NULL
) WITHOUT ROWID, STRICT;
INSERT INTO "holdfast_lease" VALUES('free/released',1797618907535000,'','holder of claim-two',283824000000,1797618907535,0,0,2,NULL,'claim-two',NULL,NULL,0,1797618907535);
INSERT INTO "holdfast_lease" VALUES('free/withdrawn',1797618907520001,'','holder of claim-there',283824000000,1797618907520,0,0,1,NULL,'claim-there','[{"claim":"claim-late","untilMs":2365266907535,"revoked":false}]',NULL,0,1797618907535);
INSERT INTO "holdfast_lease" VALUES('held/plain',1797618907519000,'claim-plain','holder of claim-plain',283824000000,1797618907519,2081442907519,0,1,'{"job":"nightly","tries":[1,2.5,null]}','',NULL,NULL,0,1797618907519);
INSERT INTO "holdfast_lease" VALUES('held/revoked',1797618907519002,'claim-revoked','holder of claim-revoked',283824000000,1797618907519,2081442907519,1,1,NULL,'',NULL,NULL,0,1797618907520);
INSERT INTO "holdfast_lease" VALUES('held/second',1797618907534000,'claim-now','holder of claim-now',283824000000,1797618907534,2081442907534,0,2,NULL,'claim-before',NULL,NULL,0,1797618907534);
INSERT INTO "holdfast_lease" VALUES('held/waited-for',1797618907519004,'claim-first','holder of claim-first',283824000000,1797618907519,2081442907519,0,1,NULL,'',NULL,'[{"claim":"claim-next","holder":"holder of claim-next","sinceMs":1797618907521,"pollMs":283824000000,"freshUntilMs":2365266907521},{"claim":"claim-last","holder":"holder of claim-last","sinceMs":1797618907534,"pollMs":283824000000,"freshUntilMs":2365266907534}]',0,1797618907534);
INSERT INTO "holdfast_lease" VALUES('odd/É é {x} %41 _`''"\ $1 ?',1797618907519001,'claim-odd','holder of claim-odd',283824000000,1797618907519,2081442907519,0,1,'"small"','',NULL,NULL,0,1797618907519);
CREATE TABLE holdfast_record (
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
INSERT INTO "holdfast_record" VALUES('tenant%3A7:POST /payments:done',2,'h1-8acdd26289c32962c68b43f739ea168f75aeaba190f056b07515c82ccb3628ce','42a68e84-83ab-4db9-9ecb-93b14fc8e64a','first',1797618907540000,1,0,0,2081442907543,1,'{"id":"payment-1","amount":100,"list":[null,true,-0,"é"]}');
INSERT INTO "holdfast_record" VALUES('tenant%3A7:POST /payments:nothing',2,'h1-8acdd26289c32962c68b43f739ea168f75aeaba190f056b07515c82ccb3628ce','b6a137de-256e-4fae-bfe9-f5eab488f5d2','first',1797618907555000,1,0,0,2081442907564,1,'');
INSERT INTO "holdfast_record" VALUES('tenant%3A7:POST /payments:failed',2,'h1-8acdd26289c32962c68b43f739ea168f75aeaba190f056b07515c82ccb3628ce','e8bd4b9b-86b4-45d2-9098-33cb1ecab457','first',1797618907567000,1,0,0,2081442907569,2,'{"name":"CardDeclined","message":"no money","code":402}');
INSERT INTO "holdfast_record" VALUES('tenant%3A7:POST /payments:unknown',1,'h1-8acdd26289c32962c68b43f739ea168f75aeaba190f056b07515c82ccb3628ce','7fbda297-c977-4dd2-8e64-95cc4b54da1f','first',1797618907573000,1,0,1797618907580,2081442907580,0,NULL);
INSERT INTO "holdfast_record" VALUES('tenant%3A7:POST /payments:running',1,'h1-8acdd26289c32962c68b43f739ea168f75aeaba190f056b07515c82ccb3628ce','claim-running','first',1797618907587000,1,0,2081442907587,2365266907587,0,NULL);
INSERT INTO "holdfast_record" VALUES('tenant%3A7:POST /payments:crashed',1,'h1-8acdd26289c32962c68b43f739ea168f75aeaba190f056b07515c82ccb3628ce','claim-crashed','first',1797618907589000,1,0,1797618907590,2081442907590,0,NULL);
COMMIT;
