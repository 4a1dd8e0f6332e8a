-- What version 0.1.0 leaves after these steps. For psql. The record is as it was stored, with this database's oids.
--   install --slot index --state --table users --table docs --table notes
--   VACUUM FULL notes, and tail --slot index --once --columns users=name
--   ALTER TABLE docs ADD lang text DEFAULT 'en'
--   ALTER TABLE notes ADD body text, an update that fills it, and the same `tail`
CREATE TABLE users(id int PRIMARY KEY, name text, hash text);
CREATE TABLE docs(id int PRIMARY KEY, lang text DEFAULT 'en');
CREATE TABLE notes(id int PRIMARY KEY, body text);
INSERT INTO docs VALUES (1);
INSERT INTO notes VALUES (1, 'x');
VACUUM FULL notes;
CREATE PUBLICATION slot_index_kvwatch FOR TABLE users, docs, notes WITH (publish_via_partition_root);
SELECT FROM pg_create_logical_replication_slot('index', 'pgoutput');
SELECT oid AS publication, xmin FROM pg_publication \gset
SELECT oid AS users, prrelid AS users_oid FROM pg_publication_rel WHERE prrelid = 'users'::regclass \gset
SELECT oid AS docs, prrelid AS docs_oid FROM pg_publication_rel WHERE prrelid = 'docs'::regclass \gset
SELECT oid AS notes, prrelid AS notes_oid, pg_relation_filenode(prrelid) AS file FROM pg_publication_rel WHERE prrelid = 'notes'::regclass \gset
BEGIN;
SELECT pg_logical_emit_message(true, 'slot_index_kvwatch', ''::text) - '0/0' AS load \gset
SELECT format('{"version":2,"publication":%1$s,"xmin":"%2$s","tables":{"%3$s":"users","%4$s":"docs","%5$s":"notes"},'
    '"oids":{"%3$s":%6$s,"%4$s":%7$s,"%5$s":%8$s},"keyless":[],"had_slot":true,"load":%9$s,'
    '"loaded":{"%3$s":"public.users{1integer}","%4$s":"public.docs{1integer}","%5$s":"public.notes{1integer}"},"structures":{'
    '"%3$s":{"columns":-2232204331166168265,"shown":{"columns":[907098065,2018143956],"last_number":3,"shows_all":false}},'
    '"%4$s":{"columns":-4781691252450747628,"shown":{"columns":[907098065],"last_number":1,"shows_all":true,"wrong":{"column":"lang"}}},'
    '"%5$s":{"columns":-4781691252450747628,"shown":{"columns":[-2073079139,907098065],"last_number":2,"files":[%10$s],"shows_all":true}}}}',
    :publication, :xmin, :users, :docs, :notes, :users_oid, :docs_oid, :notes_oid, :load, :file) AS record \gset
COMMENT ON PUBLICATION slot_index_kvwatch IS :'record';
COMMIT;
SELECT FROM pg_replication_slot_advance('index', pg_current_wal_lsn());
