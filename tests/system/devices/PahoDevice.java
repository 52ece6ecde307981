// Usage: PahoDevice PORT NAME. See reconnects.py.

import org.eclipse.paho.client.mqttv3.IMqttDeliveryToken;
import org.eclipse.paho.client.mqttv3.MqttAsyncClient;
import org.eclipse.paho.client.mqttv3.MqttCallbackExtended;
import org.eclipse.paho.client.mqttv3.MqttConnectOptions;
import org.eclipse.paho.client.mqttv3.MqttException;
import org.eclipse.paho.client.mqttv3.MqttMessage;
import org.eclipse.paho.client.mqttv3.persist.MemoryPersistence;

public class PahoDevice {
    public static void main(String[] arguments) throws Exception {
        String name = arguments[1];
        var client = new MqttAsyncClient("tcp://127.0.0.1:" + arguments[0], name, new MemoryPersistence());
        client.setCallback(new MqttCallbackExtended() {
            public void connectComplete(boolean isReconnect, String server) {
                try {
                    client.subscribe("ping", 0);
                    client.publish("status/" + name, "online".getBytes(), 1, true);
                } catch (MqttException error) {
                    System.out.println(error);
                }
            }

            public void messageArrived(String topic, MqttMessage message) throws MqttException {
                client.publish("pong/" + name, message.getPayload(), 0, false);
            }

            public void connectionLost(Throwable cause) {
                System.out.println(cause);
            }

            public void deliveryComplete(IMqttDeliveryToken token) {}
        });
        var options = new MqttConnectOptions();
        options.setAutomaticReconnect(true);
        options.setUserName("device");
        options.setPassword("secret".toCharArray());
        options.setWill("status/" + name, "offline".getBytes(), 1, true);
        client.connect(options).waitForCompletion();
        Thread.currentThread().join();
    }
}
