CREATE TABLE texts (locale STRING, id INT, n INT, PRIMARY KEY (locale, id)) USING DELTA PARTITIONED BY (locale);
INSERT INTO texts VALUES ('de', 1, 1);
