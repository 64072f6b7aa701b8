CREATE TABLE t (id INT, v STRING NOT NULL, CONSTRAINT pk PRIMARY KEY (id)) TBLPROPERTIES (delta.enableChangeDataFeed = true);
INSERT INTO t VALUES (1, 'a'), (2, 'b'), (3, 'c');
UPDATE t SET v = 'b' WHERE id <= 2;
DELETE FROM t AS x WHERE x.id IN (SELECT max(id) FROM t);
MERGE INTO t USING (SELECT 3 AS id, 'again' AS v UNION ALL SELECT 2, NULL) AS s ON t.id = s.id
WHEN MATCHED AND s.v IS NULL THEN DELETE
WHEN NOT MATCHED THEN INSERT *;
SELECT * EXCEPT (_commit_timestamp) FROM table_changes('t', 2) ORDER BY _commit_version, id, v;
--> id,v,_change_type,_commit_version
--> 1,a,update_preimage,2
--> 1,b,update_postimage,2
--> 3,c,delete,3
--> 2,b,delete,4
--> 3,again,insert,4

ALTER TABLE t ADD COLUMNS (n BIGINT);
INSERT OVERWRITE t BY NAME SELECT v, id + 2 AS id, id AS n FROM t;
UPDATE t SET n = (SELECT sum(n) FROM t) WHERE id = 5;
OPTIMIZE t FULL;
SELECT * FROM t WHERE id IN (1, 3, 5) ORDER BY id;
--> id,v,n
--> 3,b,1
--> 5,again,4

-- Neither CLUSTER BY nor equal values make rows unique.
CREATE TABLE log (id INT, v STRING) CLUSTER BY (id);
INSERT INTO log VALUES (1, 'x'), (1, 'x'), (NULL, NULL);
INSERT INTO log SELECT * FROM log;
OPTIMIZE log;
ALTER TABLE log SET TBLPROPERTIES ('delta.enableChangeDataFeed' = 'true');
UPDATE log SET v = 'y' WHERE id = 1;
DELETE FROM log WHERE v <> 'y';
SELECT id, v, count(*) AS n FROM log GROUP BY id, v ORDER BY id;
--> id,v,n
--> ,,2
--> 1,y,4

SELECT _change_type, count(*) AS n FROM table_changes('log', 3) GROUP BY 1 ORDER BY 1;
--> _change_type,n
--> update_postimage,4
--> update_preimage,4

CREATE TABLE copy AS SELECT DISTINCT id FROM log;
CREATE TABLE IF NOT EXISTS copy AS SELECT 'ignored' AS other;
CREATE OR REPLACE TABLE copy AS SELECT id FROM copy WHERE id = 1;
TRUNCATE TABLE log;
VACUUM log RETAIN 168 HOURS;
SELECT id, (SELECT count(*) FROM log) AS logged FROM copy;
--> id,logged
--> 1,0

DROP TABLE copy;
DROP TABLE IF EXISTS copy;
SHOW TABLES LIKE 'c*';
--> database,tableName,isTemporary

CREATE TABLE nested (id STRING PRIMARY KEY, s STRUCT<A: INT, b: STRING>, l ARRAY<INT>, m MAP<STRING, INT>, at TIMESTAMP)
PARTITIONED BY (id);
INSERT INTO nested VALUES ('k', struct(1, 'x'), array(1, 2), map('a', 1), '9999-12-31 23:59:59.999999');
INSERT INTO nested SELECT 'nulls', NULL, NULL, NULL, NULL;
MERGE INTO nested t USING (SELECT * FROM nested WHERE id = 'k') u ON t.id = 'nulls'
WHEN MATCHED THEN UPDATE SET * EXCEPT (id)
WHEN NOT MATCHED BY SOURCE THEN UPDATE SET s = named_struct('A', s.a + 1, 'b', s.b), m = map('a', 7);
SELECT id, s.*, l[0] AS l, m['a'] AS m FROM nested WHERE at > '9999-12-31' ORDER BY id;
--> id,A,b,l,m
--> k,2,x,1,7
--> nulls,1,x,1,1

SELECT id FROM nested WHERE id = 'k';
--> id
--> k

-- Each value is cast to its own column, and a MATCHED condition sees only matched rows.
CREATE TABLE codes (code STRING, at TIMESTAMP);
INSERT INTO codes VALUES ('007', '2025-01-01'), (8, current_timestamp());
MERGE INTO codes t USING (VALUES ('8'), ('x')) s (code) ON t.code = s.code
WHEN MATCHED AND int(s.code) = 8 THEN DELETE
WHEN NOT MATCHED THEN INSERT (code, at) VALUES (code, now());
SELECT code, (SELECT max(version) FROM (DESCRIBE HISTORY codes)) AS version
FROM codes WHERE at BETWEEN '2025-01-01' AND '9999-12-31' ORDER BY code;
--> code,version
--> 007,2
--> x,2
