
D	Sç‰V|w6v9ÄõôÂ±4node-0"map/*data-TDuI1N/0/values.redb2map/b
É,õd€ ñÂ±4ÄõôÂ±4