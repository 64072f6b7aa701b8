CREATE TABLE cdc.users (userId INT, city STRING, visits INT, operation STRING, sequenceNum BIGINT);
INSERT INTO cdc.users VALUES
  (1, 'Lima', 1, 'INSERT', 1), (2, 'Oslo', 1, 'INSERT', 1), (1, 'Pune', 3, 'UPDATE', 5),
  (1, 'Lima', 2, 'UPDATE', 3), (2, NULL, NULL, 'DELETE', 4);

CREATE OR REFRESH STREAMING TABLE users COMMENT 'current state' TBLPROPERTIES (quality = 'silver');
CREATE FLOW current AS AUTO CDC INTO users FROM STREAM(cdc.users) KEYS (USERID)
APPLY AS DELETE WHEN operation = "DELETE" APPLY AS TRUNCATE WHEN `operation` = "TRUNCATE"
SEQUENCE BY sequenceNum COLUMNS * EXCEPT (operation, sequenceNum) STORED AS SCD TYPE 1;
SELECT * FROM users;
--> userId,city,visits
--> 1,Pune,3

CREATE OR REFRESH STREAMING TABLE moves;
APPLY CHANGES INTO live.moves FROM STREAM cdc.users KEYS (userId) APPLY AS DELETE WHEN operation = 'DELETE'
SEQUENCE BY sequenceNum COLUMNS userId, city, visits STORED AS SCD TYPE 2 TRACK HISTORY ON * EXCEPT (visits);
SELECT * FROM moves ORDER BY userId, __START_AT;
--> userId,city,visits,__START_AT,__END_AT
--> 1,Lima,2,1,5
--> 1,Pune,3,5,
--> 2,Oslo,1,1,4

-- A feed as the source. The old image of the update is the greater one, and must not win.
UPDATE users SET city = 'Bern';
CREATE OR REFRESH STREAMING TABLE audit FLOW AUTO CDC FROM STREAM table_changes('users', 0) KEYS (userId)
APPLY AS DELETE WHEN _change_type = 'delete' SEQUENCE BY _commit_version COLUMNS * STORED AS SCD TYPE 2;
SELECT * FROM audit ORDER BY __START_AT;
--> userId,city,visits,__START_AT,__END_AT
--> 1,Pune,3,1,2
--> 1,Bern,3,2,

-- A view with from_json, a filter, a computed column and a lookup join.
CREATE TABLE raw (body STRING);
INSERT INTO raw VALUES ('{"Id": 1, "userId": 1, "n": 2}'), ('{"Id": 2, "userId": 9, "n": 3}'), ('not json');
CREATE TEMPORARY VIEW parsed AS SELECT e.* FROM (SELECT from_json(body, 'Id INT, userId INT, n INT') e FROM raw);
CREATE TEMPORARY VIEW enriched AS
SELECT p.Id, n, n * 10 AS score, u.city FROM parsed p LEFT JOIN users u ON u.userId = p.userId WHERE Id IS NOT NULL;
CREATE FLOW f AS AUTO CDC INTO scores FROM STREAM enriched KEYS (id) SEQUENCE BY STRUCT(n, score);
SELECT * FROM scores ORDER BY id;
--> Id,n,score,city
--> 1,2,20,Bern
--> 2,3,30,

CREATE FLOW backfill AS AUTO CDC ONCE INTO scores FROM (SELECT 3 Id, 0 n, 0 score) KEYS (id) SEQUENCE BY (n, score);
CREATE FLOW backfill AS AUTO CDC ONCE INTO scores FROM (SELECT 4 Id, 0 n, 0 score) KEYS (id) SEQUENCE BY (n, score);
SELECT max(id) AS last FROM scores;
--> last
--> 3

CREATE TABLE exports (day DATE, id INT, v STRING);
INSERT INTO exports VALUES ('2025-01-01', 1, 'a'), ('2025-01-01', 2, 'b'), ('2025-01-02', 1, 'c');
CREATE FLOW daily AS AUTO CDC INTO versions
FROM SNAPSHOT (SELECT id, v FROM exports WHERE day = (SELECT day FROM current_snapshot_version()))
WITH VERSION (
  SELECT day FROM exports
  WHERE NOT EXISTS (SELECT 1 FROM last_snapshot_version()) OR day > (SELECT day FROM last_snapshot_version())
  ORDER BY day LIMIT 1
)
KEYS (id) STORED AS SCD TYPE 2;
SELECT * FROM versions ORDER BY v;
--> id,v,__START_AT,__END_AT
--> 1,a,2025-01-01,2025-01-02
--> 2,b,2025-01-01,2025-01-02
--> 1,c,2025-01-02,

CREATE FLOW f AS AUTO CDC INTO mirror FROM SNAPSHOT (SELECT v FROM exports) KEYS (v);
DELETE FROM exports WHERE id = 1;
CREATE FLOW f AS AUTO CDC INTO mirror FROM SNAPSHOT (SELECT v FROM exports) KEYS (v);
SELECT * FROM mirror;
--> v
--> b
