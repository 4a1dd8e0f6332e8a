-- What version 0.1.0 leaves after these steps. For psql. The record is as it was stored, with this database's oids.
--   install --slot index --state --table users --table docs
--   `users` becomes `users_old` and is created anew, and install --slot index --table users
--   ALTER TABLE docs ADD lang text DEFAULT 'en', and VACUUM FULL docs
--   tail --slot index --once --columns users=name --columns users_old=name
CREATE TABLE users_old(id int PRIMARY KEY, name text, hash text);
CREATE TABLE users(id int PRIMARY KEY, name text, hash text);
GRANT SELECT(id, name) ON users TO PUBLIC;
CREATE TABLE docs(id int PRIMARY KEY, lang text DEFAULT 'en');
INSERT INTO docs VALUES (1);
VACUUM FULL docs;
CREATE PUBLICATION slot_index_kvwatch FOR TABLE users_old, docs, users WITH (publish_via_partition_root);
SELECT FROM pg_create_logical_replication_slot('index', 'pgoutput');
SELECT oid AS publication, xmin FROM pg_publication \gset
SELECT oid AS old, prrelid AS old_oid FROM pg_publication_rel WHERE prrelid = 'users_old'::regclass \gset
SELECT oid AS docs, prrelid AS docs_oid, pg_relation_filenode(prrelid) AS file FROM pg_publication_rel WHERE prrelid = 'docs'::regclass \gset
SELECT oid AS users, prrelid AS users_oid FROM pg_publication_rel WHERE prrelid = 'users'::regclass \gset
BEGIN;
SELECT pg_logical_emit_message(true, 'slot_index_kvwatch', ''::text) - '0/0' AS load \gset
SELECT format('{"version":2,"publication":%1$s,"xmin":"%2$s","tables":{"%3$s":"users_old","%4$s":"docs","%5$s":"users"},'
    '"oids":{"%3$s":%6$s,"%4$s":%7$s,"%5$s":%8$s},"former_names":{"%6$s":["users"]},"keyless":[],"had_slot":true,"load":%9$s,'
    '"loaded":{"%3$s":"public.users_old{1integer}","%4$s":"public.docs{1integer}","%5$s":"public.users{1integer}"},"structures":{'
    '"%3$s":{"columns":-2232204331166168265,"copied":{"columns":{"hash":{"hash":-897313830,"is_unchosen":true},'
    '"id":{"hash":-2125118786},"name":{"hash":-1456083364}},"last_number":3,"has_choice":true}},'
    '"%4$s":{"columns":-4781691252450747628,"copied":{"columns":{"id":{"hash":-2125118786},'
    '"lang":{"hash":-1456083364,"is_wrong":true}},"last_number":2,"files":[%10$s]}},'
    '"%5$s":{"columns":-2232204331166168265,"copied":{"columns":{"hash":{"hash":-897313830,"is_unchosen":true,"is_ungranted":true},'
    '"id":{"hash":-2125118786},"name":{"hash":-1456083364}},"last_number":3,"has_choice":true}}}}',
    :publication, :xmin, :old, :docs, :users, :old_oid, :docs_oid, :users_oid, :load, :file) AS record \gset
COMMENT ON PUBLICATION slot_index_kvwatch IS :'record';
COMMIT;
SELECT FROM pg_replication_slot_advance('index', pg_current_wal_lsn());
