/* The messages of rpc.py. arrays.proto has the same ones. */
enum color { RED = 0, GREEN = 1, BLUE = 2 };

struct entry {
    int id;
    string name<>;
    double weight;
    bool is_open;
};

struct ints { int values<>; };
struct bools { bool values<>; };
struct enums { color values<>; };
typedef string text<>;
struct strings { text values<>; };
struct structs { entry values<>; };
