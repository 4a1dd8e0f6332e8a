-- A record of version 4 after these steps. For psql. The record is as it was stored, with this database's oids and transactions.
--   install --slot index --state --table users --table docs --table notes --table gone --columns users=name
--   tail --slot index --once --columns users=name
--   remove --slot index --table gone
--   install --slot index --columns notes=id
BEGIN;
CREATE TYPE mood AS ENUM('calm');
CREATE TABLE users(id int PRIMARY KEY, name text, hash text);
CREATE TABLE docs(id int PRIMARY KEY, mood mood, title varchar(9)) PARTITION BY LIST(id);
CREATE TABLE rest PARTITION OF docs DEFAULT;
CREATE TABLE notes(id int PRIMARY KEY, body text);
CREATE TABLE gone(id int PRIMARY KEY);
SELECT pg_current_xact_id() AS created \gset
COMMIT;
CREATE PUBLICATION slot_index_kvwatch FOR TABLE users, docs, notes WITH (publish_via_partition_root);
SELECT FROM pg_create_logical_replication_slot('index', 'pgoutput');
SELECT oid AS publication, xmin FROM pg_publication \gset
SELECT oid AS users, prrelid AS users_oid FROM pg_publication_rel WHERE prrelid = 'users'::regclass \gset
SELECT oid AS docs, prrelid AS docs_oid FROM pg_publication_rel WHERE prrelid = 'docs'::regclass \gset
SELECT oid AS notes, prrelid AS notes_oid FROM pg_publication_rel WHERE prrelid = 'notes'::regclass \gset
-- The hashes of an enum depend on its oids. All others are literal.
SELECT hashtext(format('(2,mood,%s,-1)', enumtypid) COLLATE "C") AS mood, hashtext(concat(oid, ' ', enumlabel)) AS label FROM pg_enum \gset
BEGIN;
SELECT pg_logical_emit_message(true, 'slot_index_kvwatch', ''::text) - '0/0' AS load \gset
SELECT format('{"version":4,"publication":%1$s,"xmin":"%2$s","tables":{"%3$s":"users","%4$s":"docs","%5$s":"notes"},'
    '"oids":{"%3$s":%6$s,"%4$s":%7$s,"%5$s":%8$s},"former_names":{"%14$s":["gone"]},"departed":{"gone":%15$s},'
    '"keyless":[],"had_slot":true,"has_state":true,"load":%9$s,'
    '"loaded":{"%3$s":"public.users{1integer}","%4$s":"public.docs{1integer}","%5$s":"public.notes{1integer}"},"fingerprints":{'
    '"%3$s":{"columns":{"1":[907098065,%10$s],"2":[2018143956,%10$s]},"labels":[],"dropped":null,"file":%6$s,"partitions":{},"origin":"load"},'
    '"%4$s":{"columns":{"1":[907098065,%10$s],"2":[%11$s,%10$s],"3":[-876306163,%10$s]},"labels":[%12$s],"dropped":0,"file":0,'
    '"partitions":{"%13$s":[%13$s,%10$s]},"origin":"load"},'
    '"%5$s":{"columns":{"1":[907098065,%10$s]},"labels":[],"dropped":null,"file":%8$s,"partitions":{},"origin":"relisted"}},'
    '"lists":{"%6$s":[1,2],"%8$s":[1]}}',
    :publication, :xmin, :users, :docs, :notes, :users_oid, :docs_oid, :notes_oid, :load, :created, :mood, :label,
    'rest'::regclass::oid, 'gone'::regclass::oid, pg_current_wal_insert_lsn() - '0/0') AS record \gset
COMMENT ON PUBLICATION slot_index_kvwatch IS :'record';
COMMIT;
SELECT FROM pg_replication_slot_advance('index', pg_current_wal_lsn());
