
D	”ÿê)Õ™3 9„ŸüÂ±4node-0"map/*data-TDuI1N/0/values.redb2map/b	Sç‰V|w6v´¥§Ú
É,õd€ ñÂ±4ÄõôÂ±4